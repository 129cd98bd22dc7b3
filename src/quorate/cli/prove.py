"""The command that runs a user's own code under faults."""

from typing import Annotated

import typer

from quorate.cli.output import echo


def prove(
    target: Annotated[str, typer.Argument(help="File and name, such as shop.py:book.")],
    schedule: Annotated[str | None, typer.Option(help="Replay these faults, as a card prints them.")] = None,
    pairs: Annotated[int, typer.Option(help="Number of sampled schedules with two faults.", min=0)] = 20,
    without_epochs: Annotated[
        bool, typer.Option("--without-epochs", help="Show what happens if the store accepts writes of former owners.")
    ] = False,
) -> None:
    """Run your view, task, handler, workflow or actor with a fault at every statement, or in every order.

    Inputs and stand-ins come from prove_shop.py next to shop.py. Exit status: 0 held, 1 refuted, 2 unknown, 3 error.
    """
    from quorate.lab import museum
    from quorate.races import prove as run

    with museum.planted(museum.WITHOUT_EPOCHS if without_epochs else None):
        card = run(target, schedule=schedule, pairs=pairs)
    echo(card)
    raise typer.Exit(("held", "refuted", "unknown").index(card.verdict))
