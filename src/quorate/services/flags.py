"""Feature flags: watched configuration with rules, evaluated in the process."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

import msgspec

from quorate.client import Database
from quorate.kernel import HASH_COUNT, hash_key
from quorate.kernel.errors import UsageError
from quorate.services.config import Config
from quorate.services.values import check_name

T = TypeVar("T")


class FlagRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Gives some subjects, such as users, another value."""

    value: Any
    # Every attribute must have one of its values. The attribute "subject" is the subject itself.
    when: dict[str, list[Any]] = {}
    # Each subject has a fixed position from 0 to 100 per flag. The rule applies to positions below this.
    percent: Annotated[float, msgspec.Meta(ge=0, le=100)] = 100


class _Flag(msgspec.Struct, frozen=True):
    value: Any
    rules: Sequence[FlagRule] = ()


class Evaluation(NamedTuple):
    """The value of a flag, and the reason for it in the terms of OpenFeature."""

    value: Any
    reason: Literal["STATIC", "DEFAULT", "TARGETING_MATCH", "SPLIT", "FLAG_NOT_FOUND", "TYPE_MISMATCH"]


class Flags:
    """The feature flags of an application. `get` and `evaluate` send no request, and any thread may call them."""

    def __init__(self, config: Config[dict[str, _Flag]]) -> None:
        self.config = config

    async def set(self, name: str, value: object, *rules: FlagRule) -> None:
        """Define a flag. The first rule that applies gives its value; otherwise it has `value`."""
        check_name(name, "the name of a flag")
        if isinstance(value, FlagRule):
            raise UsageError(f"give the usual value of {name!r} before its rules")
        for rule in rules:
            if not isinstance(rule, FlagRule) or not _fits(rule.value, value):
                raise UsageError(f"a rule must be a FlagRule with a value of the same type as {value!r}, got {rule!r}")
        await self.config.edit(lambda stored: stored.update({name: _Flag(value, rules)}))

    async def delete(self, name: str) -> None:
        """Remove a flag."""
        await self.config.edit(lambda stored: stored.pop(name, None))

    def get(self, name: str, default: T, /, subject: str | int | None = None, **attributes: object) -> T:
        """Return the value of a flag for a subject; `default` if the flag is missing or has another type."""
        value: T = self.evaluate(name, default, {**attributes, "subject": subject}).value
        return value

    def evaluate(self, name: str, default: object, attributes: Mapping[str, object]) -> Evaluation:
        """Like `get`, with the reason."""
        flag = self.config.now.get(name)
        if flag is None:
            return Evaluation(default, "FLAG_NOT_FOUND")
        found = _choose(name, flag, attributes)
        return found if _fits(found.value, default) else Evaluation(default, "TYPE_MISMATCH")


def _choose(name: str, flag: _Flag, attributes: Mapping[str, object]) -> Evaluation:
    subject = attributes.get("subject")
    for rule in flag.rules:
        if all(attributes.get(attribute) in values for attribute, values in rule.when.items()):
            if rule.percent == 100:
                return Evaluation(rule.value, "TARGETING_MATCH")
            if subject is not None and hash_key(f"{name}\t{subject}") / HASH_COUNT * 100 < rule.percent:
                return Evaluation(rule.value, "SPLIT")
    return Evaluation(flag.value, "DEFAULT" if flag.rules else "STATIC")


def _fits(value: object, model: object) -> bool:
    return type(value) is type(model) or (type(value), type(model)) == (int, float)


async def flags(db: Database, name: str = "default") -> Flags:
    """Return the watched feature flags of an application."""
    return Flags(await Config(db, "flags", name, dict[str, _Flag]).start())
