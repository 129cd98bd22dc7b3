"""The body of a call to the webhook. Sources: Slack's incoming webhooks, and version 4 of Alertmanager's webhook."""

import html
import json
from hashlib import sha256
from string import Template
from typing import Final, NamedTuple

from quorate.base.common.backup_spans import to_date
from quorate.base.common.problems import OTHER_ALERT, meaning_of, runbook_of
from quorate.node.server.alerts.ledger import Message

_CAUSE_COUNT_MAX: Final = 5
_CAUSE_LENGTH_MAX: Final = 500
_NEVER: Final = "0001-01-01T00:00:00Z"


class Body(NamedTuple):
    """Of a POST."""

    content_type: str
    data: bytes


def body_of(message: Message, *, cluster: str, template: str, time_us: int) -> Body:
    """Fill the `body` of [alerts]; without one, return JSON for both kinds of receivers."""
    fields = _fields_of(message, cluster)
    if not template:
        return Body("application/json", json.dumps(_for_both(fields, to_date(time_us))).encode())
    if not template.lstrip().startswith(("{", "[")):
        return Body("text/plain; charset=utf-8", Template(template).substitute(fields).encode())
    quoted = {name: json.dumps(_for_chat(value))[1:-1] for name, value in fields.items()}
    return Body("application/json", Template(template).substitute(quoted).encode())


def _fields_of(message: Message, cluster: str) -> dict[str, str]:
    causes = [_one_line(problem.text)[:_CAUSE_LENGTH_MAX] for problem in message.problems[:_CAUSE_COUNT_MAX]]
    if more_count := len(message.problems) - len(causes):
        causes.append(f"and {more_count} more; see `quorate status`")
    fields = {
        "status": "resolved" if message.is_over else "firing",
        "cluster": _one_line(cluster),
        "alert": message.alert or OTHER_ALERT,
        "severity": meaning_of(message.problems[0]).severity,
        "cause": "\n".join(causes),
        "effect": "; ".join(dict.fromkeys(meaning_of(problem).effect for problem in message.problems)),
        "runbook": runbook_of(message.alert),
    }
    begun = "$cluster: $alert ($severity)\n$cause\nFor the site: $effect\nRunbook: $runbook"
    text = Template("$cluster: $alert has ended. It was:\n$cause" if message.is_over else begun).substitute(fields)
    return fields | {"text": text}


def _one_line(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)


def _for_chat(text: str) -> str:
    """A name that a user has chosen must become neither a link nor a mention."""
    return html.escape(text, quote=False).replace("@", "@\N{ZERO WIDTH SPACE}").replace("](", "] (")


def _for_both(fields: dict[str, str], date: str) -> dict[str, object]:
    labels = {"alertname": fields["alert"], "severity": fields["severity"], "cluster": fields["cluster"]}
    annotations = {"summary": fields["effect"], "description": fields["cause"], "runbook": fields["runbook"]}
    fingerprint = sha256(json.dumps(labels).encode()).hexdigest()[:16]
    alert = {"status": fields["status"], "labels": labels, "annotations": annotations, "fingerprint": fingerprint}
    alert |= {"startsAt": date, "endsAt": date if fields["status"] == "resolved" else _NEVER, "generatorURL": ""}
    return {
        "text": _for_chat(fields["text"]),
        "mrkdwn": False,
        "version": "4",
        "receiver": "quorate",
        "status": fields["status"],
        "groupKey": fingerprint,
        "groupLabels": labels,
        "commonLabels": labels,
        "commonAnnotations": annotations,
        "externalURL": "",
        "truncatedAlerts": 0,
        "alerts": [alert],
    }
