"""What a caller observes of results. These claims hold on Redis too."""

import unittest

import calls
import celery.exceptions
from celery import chord, group, shared_task
from celery.result import GroupResult
from shop import app, echo, record_after

WAIT_S = 40


@shared_task
def refuse(text):
    raise KeyError(text)


@shared_task(bind=True)
def report_progress(self):
    self.update_state(state="HALF", meta={"done": 1})
    calls.wait_for("progress seen")
    return "whole"


@shared_task(bind=True)
def add_a_part(self):
    self.add_to_chord(echo.s("added"))
    return "first"


@shared_task(bind=True)
def become_a_group(self):
    raise self.replace(group(echo.s(1), echo.s(2)))


@shared_task
def note_error(request, error, traceback):
    calls.record(f"error callback {type(error).__name__}")


@shared_task
def end_after(text):
    calls.record(f"waits for {text}")
    calls.wait_for(text)
    return text


class Results(unittest.TestCase):
    def test_a_value_and_an_error_arrive_and_can_be_forgotten(self):
        result = echo.delay({"é": [1, None]})
        self.assertEqual((result.get(WAIT_S), result.state), ({"é": [1, None]}, "SUCCESS"))
        self.assertEqual(app.AsyncResult(result.id).get(timeout=0.001), {"é": [1, None]})
        result.forget()
        self.assertEqual(app.AsyncResult(result.id).state, "PENDING")
        self.assertRaises(KeyError, refuse.delay("no").get, WAIT_S)
        self.assertRaises(celery.exceptions.TimeoutError, app.AsyncResult("unknown").get, 0.2)

    def test_a_success_is_never_replaced(self):
        app.backend.mark_as_done("kept", 1)
        app.backend.mark_as_failure("kept", KeyError())
        self.assertEqual(app.AsyncResult("kept").get(WAIT_S), 1)

    def test_a_caller_sees_progress(self):
        states = []

        def note(meta):
            states.append(meta["status"])
            calls.record("progress seen")

        self.assertEqual(report_progress.delay().get(WAIT_S, on_message=note), "whole")
        self.assertEqual(states, ["HALF", "SUCCESS"])

    def test_a_group_keeps_its_order_and_can_be_saved(self):
        result = group(echo.s(number) for number in range(20))()
        result.save()
        self.assertEqual(GroupResult.restore(result.id).get(WAIT_S), list(range(20)))

    def test_chords_of_all_shapes_give_their_callback_all_results(self):
        shapes = [
            ((echo.s(number) for number in range(12)), list(range(12))),
            ([echo.s(1) | echo.s(), chord([echo.s(2), echo.s(3)], echo.s())], [1, [2, 3]]),
            ([echo.s(1), echo.s(2) | group(echo.s(), echo.s())], [1, [2, 2]]),
            ([become_a_group.s(), echo.s(3)], [[1, 2], 3]),
        ]
        for header, expected in shapes:
            self.assertEqual(chord(header)(echo.s()).get(WAIT_S), expected)
        self.assertCountEqual(chord([add_a_part.s()])(echo.s()).get(WAIT_S), ["first", "added"])

    def test_a_failed_part_fails_its_chord(self):
        callback = record_after.s("callback of a failed chord").on_error(note_error.s())
        result = chord([echo.s(1), refuse.s("no")])(callback)
        calls.wait_for("error callback ChordError")
        calls.wait_until(result.ready)
        self.assertRaisesRegex(celery.exceptions.ChordError, "raised KeyError", result.maybe_throw)
        self.assertEqual(calls.count("callback of a failed chord"), 0)
