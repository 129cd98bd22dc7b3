"""Ticks on the days when clocks change, compared with a walk over every minute."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from quorate.kernel.errors import UsageError
from quorate.services.queues.schedules import Plan

CHANGES = [
    ("Europe/Paris", "2027-03-28T01:00"),
    ("Europe/Paris", "2027-10-31T01:00"),
    ("Australia/Lord_Howe", "2027-04-03T15:00"),  # 30 minutes
    ("Australia/Lord_Howe", "2027-10-02T15:30"),
    ("America/Havana", "2027-03-14T05:00"),  # at midnight
    ("America/Havana", "2027-11-07T05:00"),
    ("America/Santiago", "2027-04-04T03:00"),  # back into the day before
    ("America/Santiago", "2027-09-05T04:00"),
    ("Antarctica/Troll", "2027-03-28T01:00"),  # two hours
    ("Antarctica/Troll", "2027-10-31T01:00"),
    ("Europe/Dublin", "2027-10-31T01:00"),  # summer time is its standard time
]


def ticks(rule, zone, start, end):
    plan, found = Plan.parse(rule, zone), []
    plan.after_ms = int(start.timestamp()) * 1000
    while (tick := plan.next_tick().astimezone(UTC)) < end:
        found.append(tick)
        plan.after_ms = int(tick.timestamp()) * 1000
    return found


@pytest.mark.parametrize(("zone", "change"), CHANGES)
def test_a_fixed_time_ticks_once_and_a_wildcard_follows_the_clock(zone, change):
    start = datetime.fromisoformat(change).replace(tzinfo=UTC) - timedelta(hours=6, minutes=1)
    instants = [start + timedelta(minutes=minute) for minute in range(1, 12 * 60, 15)]
    walls = {instant: instant.astimezone(ZoneInfo(zone)).replace(tzinfo=None) for instant in instants}
    end, first = instants[-1] + timedelta(minutes=1), walls[instants[0]]
    for wall in (first + timedelta(minutes=minute) for minute in range(3 * 60, 9 * 60, 15)):
        due = next(instant for instant in instants if walls[instant] >= wall)
        rule = f"{wall.minute} {wall.hour} * * *"
        assert ticks(rule, zone, start, end) == ticks(f"0 {rule}", zone, start, end) == [due]
        assert ticks(f"20 {rule}", zone, start, end) == [due + timedelta(seconds=20 * (walls[due] == wall))]
    for hours in ("*", "*/2", "0", "2", "3", "23"):
        wanted = range(0, 24, 2 if hours == "*/2" else 1) if "*" in hours else [int(hours)]
        expected = [instant for instant, wall in walls.items() if wall.hour in wanted and wall.minute % 30 == 0]
        assert ticks(f"*/30 {hours} * * *", zone, start, end) == expected
        assert ticks(f"0 */30 {hours} * * *", zone, start, end) == expected


@pytest.mark.parametrize(
    ("nickname", "tick"),
    [
        ("@hourly", "1970-01-01T01"),
        ("@daily", "1970-01-02T00"),
        ("@midnight", "1970-01-02T00"),
        ("@weekly", "1970-01-04T00"),
        ("@monthly", "1970-02-01T00"),
        ("@yearly", "1971-01-01T00"),
        ("@annually", "1971-01-01T00"),
    ],
)
def test_nicknames_are_stored_as_expressions_that_every_version_reads(nickname, tick):
    plan = Plan.parse(nickname, "UTC")
    assert len(plan.rule.split()) == 5
    assert plan.next_tick().isoformat().startswith(tick)


def test_other_nicknames_are_refused():
    with pytest.raises(UsageError, match="@daily"):
        Plan.parse("@reboot", "UTC")


def test_only_the_minute_and_the_hour_decide_whether_ticks_follow_the_clock():
    start = datetime(2027, 10, 31, tzinfo=UTC)  # in Paris, the hour from 02:00 happens twice
    end = start + timedelta(hours=2)
    assert len(ticks("*/30 30 2 * * *", "Europe/Paris", start, end)) == 2
    assert len(ticks("0 30 * * * *", "Europe/Paris", start, end)) == 2
