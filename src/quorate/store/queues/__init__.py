"""Job queues in the state machine. Their commands are in `commands/queues.py`; decision 0019 explains the design."""
