"""Tells the operator about the leaders and members of a group, in the program's log."""

import logging

from quorate.kernel import NodeId, Output
from quorate.node.replication import Group
from quorate.protocols.ordering import Reconfigured, Revoked, RoleChanged

log = logging.getLogger("quorate.replica")


class GroupNews:
    """Logs each change once, and counts the changes of leader."""

    def __init__(self, group: Group) -> None:
        self.group, self.group_id = group, group.group
        # The last leader written to the program's log, and its term.
        self._seen_leadership: tuple[NodeId, int] | None = None
        self.leader_change_count = 0

    def note(self, output: Output, *, had_leader: bool) -> None:
        """Handle an output of the machine after the group has; `had_leader` is its state before."""
        if isinstance(output, Revoked):
            log.warning("group %d: %d acknowledged batches of writes may be lost", self.group_id, output.entry_count)
        elif isinstance(output, Reconfigured) and output.configuration.view is not None and self.group.is_leader:
            log.info("group %d: nodes %s are in sync", self.group_id, list(output.configuration.view.replicas))
        elif isinstance(output, Reconfigured) and not output.configuration.outgoing:
            voters, learners = list(output.configuration.voters), list(output.configuration.learners)
            log.info("group %d: the voters are %s, the learners %s", self.group_id, voters, learners)
        elif isinstance(output, RoleChanged) and output.leader is None and had_leader:
            log.info("group %d: no leader is known in term %d", self.group_id, output.epoch)
        elif isinstance(output, RoleChanged) and output.leader is not None:
            leadership = (output.leader, output.epoch)
            if leadership != self._seen_leadership:
                self._seen_leadership = leadership
                self.leader_change_count += 1
                log.info("group %d: node %d leads in term %d", self.group_id, *leadership)
            elif not had_leader:
                log.info("group %d: node %d is still the leader of term %d", self.group_id, *leadership)
