"""The membership experiments agree with theory."""

import xml.etree.ElementTree as ET

import pytest
from rich.console import Console
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.kernel import seconds
from quorate.kernel.errors import UsageError
from quorate.lab.membership import (
    DetectorOptions,
    MembershipOptions,
    detectors_svg,
    membership_svg,
    print_detectors,
    print_membership,
)
from quorate.lab.membership.detectors import DETECTORS, compare_detectors
from quorate.lab.membership.experiment import compare_sizes
from quorate.lab.membership.options import MembershipRow


def rows(*counts: int, **fields: object) -> list[MembershipRow]:
    options = MembershipOptions(
        **{"member_counts": counts, "quiet_span": seconds(10), "loss_span": seconds(0), **fields}
    )
    return compare_sizes(options)


def test_a_single_member_sends_nothing() -> None:
    [row] = rows(1)
    assert (row.quiet_messages, row.quiet_bytes, row.spread_all, row.dead_all) == (0, 0, None, None)


@pytest.mark.slow
def test_measurements_agree_with_theory() -> None:
    """Traffic within 5 %, updates within two rounds, failures within the suspicion timeout and two probes."""
    for row in rows(10, 30, 100):
        assert row.quiet_messages == pytest.approx(row.quiet_messages_theory, rel=0.05)
        assert row.quiet_bytes == pytest.approx(row.quiet_bytes_theory, rel=0.05)
        assert row.spread_rounds is not None
        assert abs(row.spread_rounds - row.spread_rounds_theory) <= 2
        assert row.suspect_first is not None
        assert row.suspect_first <= 2 * row.suspect_first_theory
        assert row.dead_all is not None
        least, most = row.dead_least_theory, row.dead_most_theory
        assert least <= row.dead_all <= most + 4
    # Median over seeds of the independent Monte-Carlo of the same rules: 0.8 s to 99 % of 100 members, 1.0 s to all.
    spreads = sorted(row.spread_99 for seed in range(5) for row in rows(100, seed=seed) if row.spread_99)
    assert 0.6 <= spreads[2] <= 1.2


@pytest.mark.slow
def test_wrong_suspicions_come_as_often_as_loss_predicts() -> None:
    """Das et al. 2002, section 3.1, within a third; with Lifeguard, no live member is declared dead."""
    [plain] = rows(50, loss=0.15, loss_span=seconds(60), lifeguard=False)
    assert plain.suspicions == pytest.approx(plain.suspicions_theory, rel=0.35)
    [guarded] = rows(50, loss=0.15, loss_span=seconds(30))
    assert guarded.false_deaths == 0


def test_detectors_differ_as_expected() -> None:
    options = DetectorOptions(conditions=("loss",), peer_count=8, span=seconds(120))
    found = {row.detector: row for row in compare_detectors(options)}
    assert list(found) == list(DETECTORS)
    assert found["timeout 2 s"].mistakes > found["timeout 5 s"].mistakes >= found["timeout 10 s"].mistakes
    assert found["phi 8, exponential"].detection_mean > 15
    assert found["Chen + 2 s"].detection_mean < found["timeout 5 s"].detection_mean
    assert all(row.missed_count == 0 for row in found.values())


def test_charts_are_well_formed_and_tables_show_every_row() -> None:
    sizes = rows(2, 10)
    detectors = compare_detectors(DetectorOptions(conditions=("calm",), peer_count=2, span=seconds(20)))
    console = Console(record=True, width=250)
    print_membership(console, MembershipOptions(member_counts=(2, 10)), sizes)
    print_detectors(console, detectors)
    text = console.export_text()
    assert all(name in text for name in DETECTORS)
    for picture in (membership_svg(sizes), detectors_svg(detectors)):
        assert ET.fromstring(picture).tag.endswith("svg")
    with pytest.raises(UsageError):
        membership_svg([])


@pytest.mark.parametrize(
    "make",
    [
        lambda: MembershipOptions(member_counts=()),
        lambda: MembershipOptions(member_counts=(0,)),
        lambda: MembershipOptions(loss=1.0),
        lambda: DetectorOptions(conditions=("rain",)),
        lambda: DetectorOptions(peer_count=0),
    ],
)
def test_invalid_experiments_are_refused(make) -> None:
    with pytest.raises(UsageError):
        make()


def test_the_command_line_runs_both_comparisons(tmp_path) -> None:
    runner = CliRunner()
    picture = tmp_path / "picture.svg"
    one = runner.invoke(
        app, ["lab", "compare", "membership", "--members", "1,5", "--span", "2", "--plot", str(picture)]
    )
    assert one.exit_code == 0, one.output
    assert picture.read_text().startswith("<svg")
    other = runner.invoke(app, ["lab", "compare", "detectors", "--conditions", "calm", "--peers", "2", "--span", "10"])
    assert other.exit_code == 0, other.output
    assert runner.invoke(app, ["lab", "compare", "membership", "--members", "ten"]).exit_code != 0
