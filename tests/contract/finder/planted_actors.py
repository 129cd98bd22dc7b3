"""Writes a site of Django from a seed. Each of its races needs a second actor, which no test has.

Each shape has a body with the race and one with its cure. A double click is harmless in both.
"""

import random
from textwrap import dedent, indent
from typing import NamedTuple

_SETTINGS = """from settings import *
INSTALLED_APPS = ["planted", *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions"))]
INSTALLED_APPS += ["rest_framework.authtoken"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
ROOT_URLCONF, AUTH_USER_MODEL = "planted.views", "planted.User"
REST_FRAMEWORK = {
    "DEFAULT_AUTHENTICATION_CLASSES": [f"rest_framework.authentication.{name}Authentication" for name in ("Session", "Token")]
}
"""
_MODELS = """from django.contrib.auth.models import AbstractUser
from django.db import models

class User(AbstractUser):
    credits = models.IntegerField(default=5)
"""
_MODEL = """
class Box_N(models.Model):
    user = models.ForeignKey(User, models.CASCADE, null=True)
    state = models.TextField(default="open")
    total = models.IntegerField(default=0)
    data = models.JSONField(default=dict)
    parent = models.ForeignKey("self", models.CASCADE, null=True)

class Item_N(models.Model):
    box = models.ForeignKey(Box_N, models.CASCADE, related_name="items")
    user = models.ForeignKey(User, models.CASCADE, null=True)
    number = models.IntegerField(null=True)
    state = models.TextField(default="open")

    class Meta:
        unique_together = [("box", "number"), ("box", "user")]
"""
_VIEWS = """from django.core.cache import cache
from django.db.models import F
from django.db.transaction import atomic
from django.http import HttpResponse
from django.urls import path
from rest_framework.decorators import api_view
from planted.models import *
urlpatterns = []
"""
_VIEW = """
@api_view(["GET", "POST", "PATCH"])
@atomic
def {name}_N(request, pk, other):
{body}
    return HttpResponse()
urlpatterns += [path("{name}_N/<int:pk>/<int:other>", {name}_N)]
"""
_SUITE = """import pytest
from rest_framework.authtoken.models import Token
from rest_framework.test import APIClient
from planted.models import *
pytestmark = pytest.mark.django_db

def send(name, pk, other=0, method="post", body=None, kind="json", **role):
    client, user = APIClient(), User.objects.get_or_create(username="ann", defaults=role)[0]
    {login}
    assert getattr(client, method)(f"/{{name}}/{{pk}}/{{other}}", body, format=kind).status_code == 200
"""
LOGINS = {
    "session": "client.force_login(user)",
    "forced": "client.force_authenticate(user)",
    "token": "client.credentials(HTTP_AUTHORIZATION=f'Token {Token.objects.get_or_create(user=user)[0].key}')",
}
_REFUSE = "return HttpResponse(status=409)"


class Shape(NamedTuple):
    # In a view, LOCK is empty for the race, and locks the row for the cure.
    views: dict[str, str]
    tests: list[str]
    # The title of its finding.
    finding: str


_BOX = "Box_N.objects.create().pk"
SHAPES = {
    "a loaded user": Shape(
        {
            "spend": """
                user = User.objects.select_for_update().get(pk=request.user.pk) if "LOCK" else request.user
                user.credits -= 1
                user.save(update_fields=["credits"])"""
        },
        ["send('spend_N', 0)"],
        "POST /spend_N",
    ),
    "another user": Shape(
        {
            "claim": f"""
                box = Box_N.objectsLOCK.get(pk=pk)
                if box.user_id not in (None, request.user.pk):
                    {_REFUSE}
                box.user = request.user
                box.save()"""
        },
        [f"send('claim_N', {_BOX})"],
        "POST /claim_N + POST /claim_N by another user",
    ),
    "the limit": Shape(
        {
            "add": """
                box = Box_N.objectsLOCK.get(pk=pk)
                if box.items.count() < 4:
                    box.items.create()"""
        },
        [f"send('add_N', {_BOX})"],
        "POST /add_N",
    ),
    "a sibling row": Shape(
        {
            "leave": f"""
                box = Box_N.objectsLOCK.get(pk=Item_N.objects.get(pk=pk).box_id)
                if not box.items.filter(state="open").exclude(pk=pk).exists():
                    {_REFUSE}
                Item_N.objects.filter(pk=pk).update(state="gone")"""
        },
        ["box = Box_N.objects.create(); box.items.create(); send('leave_N', box.items.create().pk)"],
        "POST /leave_N + POST /leave_N for a sibling row",
    ),
    "another role": Shape(
        {
            "ship": f"""
                if not request.user.is_staff or not Box_N.objects.filter(pk=pk, state="open").update(state="shipped"):
                    {_REFUSE}
                Item_N.objects.create(box_id=pk)""",
            "cancel": f"""
                box = Box_N.objectsLOCK.filter(pk=pk, user=request.user).first()
                if box is None or box.state == "shipped":
                    {_REFUSE}
                box.state = "cancelled"
                box.save()""",
        },
        [
            f"send('ship_N', {_BOX}, is_staff=True)",
            "send('cancel_N', Box_N.objects.create(user=User.objects.create(username='ann')).pk)",
        ],
        "POST /cancel_N + POST /ship_N",
    ),
    "an insert": Shape(
        {
            "put": f"""
                if Box_N.objectsLOCK.get(pk=pk).state != "open":
                    {_REFUSE}
                Item_N.objects.create(box_id=pk)""",
            "seal": """
                box = Box_N.objects.select_for_update().get(pk=pk)
                box.state, box.total = "sealed", box.items.count()
                box.save()""",
        },
        [f"send('put_N', {_BOX})", f"send('seal_N', {_BOX})"],
        "POST /put_N + POST /seal_N",
    ),
    "a cache": Shape(
        {
            "show": """
                if cache.get(f"total N {pk}") is None:
                    cache.set(f"total N {pk}", Box_N.objectsLOCK.get(pk=pk).total)""",
            "raise": """
                Box_N.objects.filter(pk=pk).update(total=7)
                cache.delete(f"total N {pk}")""",
        },
        [f"send('show_N', {_BOX}, method='get')", f"send('raise_N', {_BOX})"],
        "GET /show_N + POST /raise_N",
    ),
    "write, then check": Shape(
        {
            "part": """
                box = Box_N.objectsLOCK.get(pk=pk)
                Item_N.objects.bulk_create([Item_N(box=box, number=other)], ignore_conflicts=True)
                if box.items.count() == 2:
                    Box_N.objects.filter(pk=pk).update(total=2)"""
        },
        [f"pk = {_BOX}; send('part_N', pk, 1); send('part_N', pk, 2)"],
        "POST /part_N",
    ),
    "the other order": Shape(
        {
            "move": """
                changes = [(pk, -1), (other, 1)]
                for key, change in sorted(changes) if "LOCK" else changes:
                    Box_N.objects.filter(pk=key).update(total=F("total") + change)"""
        },
        [f"send('move_N', {_BOX}, {_BOX})"],
        "POST /move_N + POST /move_N in the other order",
    ),
}


# A repetition by the same user, or for the same row, does not reach these.
FURTHER_SHAPES = {
    "a limit for all users": Shape(
        {
            "join": """
                box = Box_N.objectsLOCK.get(pk=pk)
                if box.items.exclude(user=request.user).count() < 3:
                    box.items.get_or_create(user=request.user)"""
        },
        [f"send('join_N', {_BOX})"],
        "POST /join_N",
    ),
    "a limit for all rows": Shape(
        {
            "borrow": """
                user, box = User.objectsLOCK.get(pk=request.user.pk), Box_N.objects.get(pk=pk)
                if Item_N.objects.filter(user=user).exclude(box=box).count() < 3:
                    box.items.get_or_create(user=user)"""
        },
        [f"send('borrow_N', {_BOX})"],
        "POST /borrow_N",
    ),
    "a high limit": Shape(
        {
            "fill": """
                box = Box_N.objectsLOCK.get(pk=pk)
                if box.items.count() < 60:
                    box.items.create()"""
        },
        [f"send('fill_N', {_BOX})"],
        "POST /fill_N",
    ),
    "the user of a sibling": Shape(
        {
            "quit": f"""
                box = Box_N.objectsLOCK.get(pk=pk)
                if not box.items.filter(state="open").exclude(user=request.user).exists():
                    {_REFUSE}
                box.items.filter(user=request.user).update(state="gone")"""
        },
        [
            (
                "box = Box_N.objects.create(); "
                "[box.items.create(user=User.objects.create(username=name)) for name in ('ann', 'bob')]; "
                "send('quit_N', box.pk)"
            )
        ],
        "POST /quit_N + POST /quit_N for a sibling row",
    ),
}


# The suite has one edit, and its double click saves the same.
EDITS = {
    "another field": Shape(
        {
            "edit": """
                box = Box_N.objectsLOCK.get(pk=pk)
                box.state, box.total = request.data.get("state", box.state), request.data.get("total", box.total)
                box.save()"""
        },
        [f"send('edit_N', {_BOX}, method='patch', body={{'state': 'new'}}, kind='multipart')"],
        "PATCH /edit_N + PATCH /edit_N with another field",
    ),
    "fewer fields": Shape(
        {
            "amend": """
                box = Box_N.objectsLOCK.get(pk=pk)
                vars(box).update(item for item in request.data["box"].items() if item[0] in ("state", "total"))
                box.save()"""
        },
        [f"send('amend_N', {_BOX}, body={{'box': {{'state': 'new', 'total': -1}}}})"],
        "POST /amend_N + POST /amend_N with another field",
    ),
    "another key": Shape(
        {
            "prefer": """
                if not request.data.items() <= {("units", "m"), ("units", "ft"), ("mail", "on")}:
                    return HttpResponse(status=400)
                box = Box_N.objectsLOCK.get(pk=pk)
                box.data |= request.data
                box.save(update_fields=["data"])"""
        },
        ["send('prefer_N', Box_N.objects.create(data={'units': 'm'}).pk, body={'mail': 'on'})"],
        "POST /prefer_N + POST /prefer_N with another field",
    ),
    "another element": Shape(
        {
            "tag": """
                box = Box_N.objectsLOCK.get(pk=pk)
                box.data["tags"] = sorted({*box.data.get("tags", ()), request.data["tag"]})
                box.save(update_fields=["data"])"""
        },
        [f"send('tag_N', {_BOX}, body={{'tag': 'tea'}})"],
        "POST /tag_N + POST /tag_N with another value",
    ),
    "a record": Shape(
        {
            "score": """
                box = Box_N.objectsLOCK.get(pk=pk)
                box.total = max(box.total, other)
                box.save(update_fields=["total"])"""
        },
        [f"send('score_N', {_BOX}, 70)"],
        "POST /score_N + POST /score_N with another value",
    ),
    # It saves the whole row too, but no request can change another field.
    "the only field": Shape(
        {
            "rename": """
                box = Box_N.objects.get(pk=pk)
                box.state = request.data.get("state", box.state)
                box.save()"""
        },
        [f"send('rename_N', {_BOX}, body={{'state': 'new'}})"],
        "",
    ),
}
_BOB = "User.objects.create(username='bob')"
# The second row or the second direction is in no test.
PAIRS = {
    "a free name": Shape(
        {
            "name": f"""
                User.objectsLOCK.get(pk=request.user.pk)
                if Box_N.objects.filter(state="best").exclude(pk=pk).exists():
                    {_REFUSE}
                Box_N.objects.filter(pk=pk).update(state="best")"""
        },
        [f"send('name_N', {_BOX})"],
        "POST /name_N + POST /name_N for a sibling row",
    ),
    "the last part": Shape(
        {
            "finish": """
                box = Box_N.objectsLOCK.get(pk=Item_N.objects.get(pk=pk).box_id)
                Item_N.objects.filter(pk=pk).update(state="done")
                if not box.items.filter(state="open").exists():
                    Box_N.objects.filter(pk=box.pk).update(state="done")"""
        },
        ["box = Box_N.objects.create(); box.items.create(state='done'); send('finish_N', box.items.create().pk)"],
        "POST /finish_N + POST /finish_N for a sibling row",
    ),
    "a shared row": Shape(
        {
            "pay": """
                item = Item_N.objects.select_for_update().get(pk=pk)
                if item.state == "open":
                    box = Box_N.objectsLOCK.get(pk=item.box_id)
                    Box_N.objects.filter(pk=box.pk).update(total=box.total - 1)
                    Item_N.objects.filter(pk=pk).update(state="paid")"""
        },
        ["send('pay_N', Box_N.objects.create().items.create().pk)"],
        "POST /pay_N + POST /pay_N for a sibling row",
    ),
    "a cycle": Shape(
        {
            "nest": f"""
                User.objectsLOCK.get(pk=request.user.pk)
                if Box_N.objects.get(pk=other).parent_id == pk:
                    {_REFUSE}
                Box_N.objects.filter(pk=pk).update(parent=other)"""
        },
        [f"send('nest_N', {_BOX}, {_BOX})"],
        "POST /nest_N + POST /nest_N in the other order",
    ),
    "a transfer in return": Shape(
        {
            "give": """
                changes = [(request.user.pk, -1), (pk, 1)]
                for key, change in sorted(changes) if "LOCK" else changes:
                    Box_N.objects.filter(user=key).update(total=F("total") + change)"""
        },
        [
            (
                f"users = {_BOB}, User.objects.create(username='ann'); "
                "[Box_N.objects.create(user=user) for user in users]; send('give_N', users[0].pk)"
            )
        ],
        "POST /give_N + POST /give_N in the other order",
    ),
}


# Each of two users has a right that only the row gives.
PARTIES = {
    "two parties": Shape(
        {
            "accept": """
                is_judge = Item_N.objects.filter(box=pk, user=request.user).exists()
                if not is_judge or not Box_N.objects.filter(pk=pk, state="open").update(state="accepted"):
                    return HttpResponse(status=403)
                Item_N.objects.create(box_id=pk)""",
            "withdraw": """
                box = Box_N.objectsLOCK.filter(pk=pk, user=request.user).first()
                if box is None or box.state == "accepted":
                    return HttpResponse(status=403)
                box.state = "withdrawn"
                box.save()""",
        },
        [
            (
                f"ann, bob = User.objects.create(username='ann'), {_BOB}; "
                f"box = Box_N.objects.create(user={author}); box.items.create(user={judge}); send('{name}_N', box.pk)"
            )
            for name, author, judge in (("accept", "bob", "ann"), ("withdraw", "ann", "bob"))
        ],
        "POST /accept_N + POST /withdraw_N",
    ),
}


def write_actors(folder, seed, shapes=SHAPES):
    """Write each shape with its race and with its cure. Return the titles of the findings, without their parameters."""
    rng = random.Random(seed)
    planted = [(shape, has_race) for shape in shapes.values() for has_race in (True, False)]
    # The table of users is shared, so a view with the cure would race with the one that lacks it.
    planted = [entry for entry in planted if entry != (SHAPES["a loaded user"], False)]
    rng.shuffle(planted)
    login = list(LOGINS.values())[seed % len(LOGINS)]
    files = {"planted/models.py": _MODELS, "planted/views.py": _VIEWS, "planted_suite.py": _SUITE.format(login=login)}
    findings = set()
    for number, (shape, has_race) in enumerate(planted):
        views = [_VIEW.format(name=name, body=indent(dedent(body), " " * 4)) for name, body in shape.views.items()]
        tests = [f"\ndef test_N_{index}():\n    {body}\n" for index, body in enumerate(shape.tests)]
        for name, parts in zip(files, ([_MODEL], views, tests), strict=True):
            text = "".join(parts).replace("_N", f"_{number}").replace(" N ", f" {number} ")
            files[name] += text.replace("LOCK", "" if has_race else ".select_for_update()")
        if has_race and shape.finding:
            findings.add(shape.finding.replace("_N", f"_{number}"))
    (folder / "planted").mkdir()
    for name, text in {**files, "planted_settings.py": _SETTINGS}.items():
        (folder / name).write_text(text)
    return findings
