"""An OpenFeature provider: `openfeature.api.set_provider(QuorateProvider(await db.flags()))`."""

from typing import Any, Protocol

from quorate.services.config import Config
from quorate.services.flags import Flags

try:
    from openfeature.evaluation_context import EvaluationContext
    from openfeature.event import ProviderEventDetails
    from openfeature.exception import ErrorCode
    from openfeature.flag_evaluation import FlagResolutionDetails, Reason
    from openfeature.provider import AbstractProvider, Metadata
except ImportError as cause:
    raise ImportError(
        "the OpenFeature provider needs openfeature-sdk: install Quorate with the extra 'openfeature'"
    ) from cause


class _AnyFlags(Protocol):
    """Asynchronous or synchronous flags."""

    config: Config[Any]


class QuorateProvider(AbstractProvider):
    """Evaluates Quorate's flags. The targeting key is the subject."""

    def __init__(self, flags: _AnyFlags) -> None:
        super().__init__()
        self._config, self._flags = flags.config, Flags(flags.config)
        self._is_stale = False

    def get_metadata(self) -> Metadata:
        """Return the name of the provider."""
        return Metadata("quorate")

    def initialize(self, evaluation_context: EvaluationContext) -> None:
        """Begin to report changes and outages as events."""
        self._config.listeners.append(self._on_change)

    def shutdown(self) -> None:
        """Stop reporting events."""
        if self._on_change in self._config.listeners:
            self._config.listeners.remove(self._on_change)

    def _on_change(self) -> None:
        was_stale, self._is_stale = self._is_stale, self._config.error is not None
        if self._is_stale:
            self.emit_provider_stale(ProviderEventDetails(message=str(self._config.error)))
            return
        if was_stale:
            self.emit_provider_ready(ProviderEventDetails())
        self.emit_provider_configuration_changed(ProviderEventDetails())

    def _resolve(
        self, flag_key: str, default_value: Any, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[Any]:
        context = evaluation_context or EvaluationContext()
        attributes = {**context.attributes, "subject": context.targeting_key}
        value, reason = self._flags.evaluate(flag_key, default_value, attributes)
        if reason == "TYPE_MISMATCH" and isinstance(default_value, dict | list):  # both are objects in OpenFeature
            other = self._flags.evaluate(flag_key, [] if isinstance(default_value, dict) else {}, attributes)
            value, reason = (value, reason) if other.reason == reason else other
        if reason in ErrorCode.__members__:
            return FlagResolutionDetails(value, ErrorCode[reason], reason=Reason.ERROR)
        return FlagResolutionDetails(float(value) if isinstance(default_value, float) else value, reason=Reason[reason])

    resolve_boolean_details = resolve_string_details = resolve_object_details = _resolve
    resolve_integer_details = resolve_float_details = _resolve
