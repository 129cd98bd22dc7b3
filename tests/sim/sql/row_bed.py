"""A simulated cluster whose coordinators a test can inspect."""

from tests.sim.sql.campaign import Bed


class RowBed(Bed):
    def coordinators(self):
        """Return those that run, by their hosts. A node that is cut off may still have one."""
        return {
            self.cluster.host_of(node): coordinator
            for node, server in self.cluster.live().items()
            for coordinator in server.node.sql.coordinators.values()
            if not coordinator.site.is_closed
        }

    def leader(self):
        return next(iter(self.coordinators()), None)

    def waiter_count(self):
        return sum(len(queue) for one in self.coordinators().values() for queue in one.locks.queues.values())

    def check_invariants(self):
        for server in self.cluster.live().values():
            server.node.check_invariants()
