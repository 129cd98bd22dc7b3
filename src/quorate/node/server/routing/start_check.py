"""Checks the declared keyspaces against the stored keys, before a node starts.

A change of routes is refused if a stored key would no longer be found where clients have found it so far. The refusal
changes nothing, so the earlier configuration still starts.

Earlier releases recorded no routes and checked nothing, so their directories may already hold hidden keys. Such a
directory opens with a warning, unless it shows that the configuration has changed since its last run.
"""

import logging
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.env import Disk
from quorate.kernel import GroupId
from quorate.kernel.errors import ConfigError, DiskFull
from quorate.node.server.config import Config, covers_services, group_of
from quorate.node.server.routing.routes import (
    EMBEDDED,
    KeyClaim,
    Route,
    RoutingRecord,
    conflict,
    read_record,
    routes_of,
    write_record,
)
from quorate.node.server.routing.stored_keys import Found, StoredKeys

log = logging.getLogger("quorate.routing")

_MANUAL: Final = 'See "Changing keyspaces" in docs/keys/keyspaces.md'


def claims_to_vacate(old: Route | None, new: Route | None) -> Iterator[KeyClaim]:
    """Yield the claims under which the default keyspace must have no keys, so that a keyspace can change."""
    if new is not None and new.diverted is not None and (old is None or old.diverted != new.diverted):
        yield new.diverted
    is_name_moved = new is not None and old != new
    if is_name_moved and old is not None and not old.has_part and old.claim is not None:
        yield old.claim  # its keys would no longer be found by the name of the keyspace


def check_routes(disk: Disk, config: Config, stored: StoredKeys) -> RoutingRecord:
    """Write and return the record for this run. It keeps the old routes where the nodes must agree on a change first.

    Raises:
        ConfigError: The configuration would hide stored keys.
    """
    found = read_record(disk)
    record = _StartCheck(config, found, stored).run()
    if config.cluster == EMBEDDED and config.keyspaces:
        record = replace(record, tables=msgspec.json.decode(msgspec.json.encode(config.keyspaces)))
    if record != found:
        try:
            write_record(disk, record)
        except DiskFull:
            # A node must start on a full disk, so that keys can be deleted. Without a record it is checked again.
            is_changed = replace(record, tables=found.tables) != found
            if is_changed and (found != RoutingRecord() or record.groups != stored.part_groups):
                raise
    return record


class _StartCheck:
    """Compares a configuration with the record and the data of a node."""

    def __init__(self, config: Config, record: RoutingRecord, stored: StoredKeys) -> None:
        self._allowed = config.allow_hidden_keys
        self._declared = routes_of(config.keyspaces)
        self._moving_in = [name for name, one in sorted(config.keyspaces.items()) if one.move_in]
        self._record = record
        self._stored = stored
        self._groups = {route.group(name): name for name, route in self._declared.items() if route.has_part}
        self._inherited = [group for group in stored.part_groups if group not in record.groups]
        self._problems: list[str] = []

    def run(self) -> RoutingRecord:
        groups = sorted({*self._record.groups, *self._stored.part_groups, *self._groups})
        self._warn_about_services()
        if self._stored.is_new:
            return RoutingRecord(
                {name: one for name, one in self._declared.items() if name not in self._moving_in}, groups
            )
        names = [name for group, name in self._groups.items() if group in self._inherited]
        inherited = {name: self._declared[name] for name in names if name not in self._moving_in}
        served = inherited | self._record.served
        for name in sorted({*served, *self._declared}):
            old, new = served.get(name), self._declared.get(name)
            if new is not None and name in self._moving_in:
                self._check_move(name, old, new)
            elif old != new:
                self._check_change(name, old, new)
            if new is not None and new.rule and self._record.served.get(name) != new:
                self._check_rule(name, new)
        undeclared = [group for group in (*self._record.undeclared, *self._inherited) if self._is_left_out(group)]
        suspects = sorted({*self._record.hiding, *inherited, *self._allowed}.difference(self._moving_in))
        hiding = [name for name in suspects if self._hides(name, is_inherited=name in inherited)]
        if self._problems:
            raise ConfigError(f"{'. '.join(self._problems)}. Nothing was changed. {_MANUAL}")
        routes = {
            name: served.get(name) if conflict(served.get(name), self._declared.get(name)) else self._declared.get(name)
            for name in sorted({*served, *self._declared})
        }
        return RoutingRecord(
            {name: route for name, route in routes.items() if route is not None}, groups, hiding, undeclared
        )

    def _refuse(self, name: str, change: str, found: Found | None, advice: str = "") -> None:
        if found is not None and name in self._allowed:
            log.warning("keyspaces.%s: %s hides %s, as allow_hidden_keys permits", name, change, found)
        elif found is not None:
            self._problems.append(
                f"keyspaces.{name}: {change} would hide {found}. Go back to the earlier configuration and move or "
                f'delete the keys first, or set allow_hidden_keys = ["{name}"] to leave them on the disk unused{advice}'
            )

    def _check_change(self, name: str, old: Route | None, new: Route | None) -> None:
        change = f"declaring it as {new}" if old is None else f"changing it from {old} to {new}"
        is_new_in_ranges = old is None and new is not None and new.kind == "ranges"
        advice = (
            f". To move them into it, add move_in = true and run `quorate cluster move keys {name}`" * is_new_in_ranges
        )
        for claim in dict.fromkeys(claims_to_vacate(old, new)):
            self._refuse(name, change, self._stored.in_default(claim), advice)
        if is_new_in_ranges and (move := self._stored.move_into(name)) and not move.has_moved and not move.is_cancelled:
            self._problems.append(
                f"keyspaces.{name}: it may hold an outdated copy from an unfinished move. Start with move_in = true, "
                f"and run `quorate cluster move keys {name}`, with --cancel to delete the copy"
            )
        if old is None or not old.has_part:
            return
        if new is None or new.kind != old.kind or old.claim not in (None, new.claim):
            found = self._stored.in_part(old.group(name), rule=old.rule, prefix=old.claim.prefix if old.claim else "")
            self._refuse(name, change if new else f"removing or renaming it ({old})", found)

    def _check_move(self, name: str, old: Route | None, new: Route) -> None:
        """Refuse `move_in` for a keyspace that is in use. Its own keys would be hidden, and then deleted."""
        if not self._stored.has_default:
            return
        move = self._stored.move_into(name)
        if old is None:
            is_in_use = move is None and self._stored.in_part(new.group(name)) is not None
        else:
            is_in_use = old != new or move is None or not move.has_moved
        if is_in_use:
            self._problems.append(
                f"keyspaces.{name}.move_in: this keyspace is already in use, and keys can only move into a new one. "
                "Remove move_in, or declare a keyspace with another name"
            )

    def _check_rule(self, name: str, route: Route) -> None:
        if route.group(name) in self._stored.part_groups and (
            found := self._stored.unreadable(route.group(name), route.rule)
        ):
            self._problems.append(
                f"keyspaces.{name}.conflicts: {route.rule} cannot read {found}, written under another rule. "
                "Go back to that rule, and copy the keys to a keyspace with another name"
            )

    def _is_left_out(self, group: GroupId) -> bool:
        """Return whether an earlier release already ran without a keyspace that has keys, and report that."""
        found = None if group in self._groups else self._stored.in_part(group)
        if found is None:
            return False
        names = (*self._allowed, *self._declared)
        known = (name for name in names if group in (group_of(name), group_of(name, "ranges")))
        name = next(known, None) or self._stored.name_of(group)
        has_new_part = any(one not in self._stored.part_groups for one in self._groups)
        if name in self._allowed or (group in self._inherited and (has_new_part or self._stored.was_open(group))):
            self._refuse(name, "removing or renaming it, or changing its kind,", found)
            return False
        log.warning(
            "keyspace %s is no longer declared as it was stored, which hides %s. Declare it again to reach them, or "
            'set allow_hidden_keys = ["%s"] to end this warning',
            *(name, found, name),
        )
        return True

    def _hides(self, name: str, *, is_inherited: bool) -> bool:
        """Return whether a keyspace hides keys of the default keyspace, and report that."""
        claim = self._declared[name].diverted if name in self._declared else None
        found = self._stored.in_default(claim) if claim is not None else None
        if claim is None or found is None:
            return False
        if is_inherited and self._stored.was_in_default(claim):
            self._refuse(name, f"giving it {claim}", found)
        else:
            log.warning(
                "keyspace %s has %s and hides %s, written before it was declared so. To reach them, start without its "
                'database and prefix and with allow_hidden_keys = ["%s"]. %s',
                *(name, claim, found, name, _MANUAL),
            )
        return True

    def _warn_about_services(self) -> None:
        for name, route in self._declared.items():
            claim = route.diverted
            if claim is None or claim.database or not claim.prefix or self._record.served.get(name) == route:
                continue
            if covers_services(claim.prefix):
                log.warning(
                    "keyspace %s has %s, which covers keys of queues, workflows and other services. They need the "
                    "default keyspace; choose another prefix to use them",
                    name,
                    claim,
                )
