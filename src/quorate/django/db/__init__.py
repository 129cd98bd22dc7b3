"""The backend whose `atomic()` blocks take turns. `quorate.django` extends it with row locks."""
