"""Plain test cases, so that `manage.py test` runs them too."""

from unittest.mock import Mock

from django.core.management import call_command
from django.db import connection
from django.test import AsyncRequestFactory, RequestFactory, TestCase, override_settings
from rest_framework.test import APIRequestFactory, force_authenticate
from shop import bookings, views
from shop.models import Booking, Coupon, Gift, Member, Token, Wallet


class Case(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.pk = Booking.objects.create().pk

    def post(self, *names):
        return [self.client.post(f"/{name}/{self.pk}").status_code for name in names]


class Pairs(Case):
    def test_the_earlier_request_hides_the_race(self):
        assert self.post("cancel", "edit") == [200, 200]


class Refused(Case):
    def test_the_later_request_is_refused(self):
        assert self.post("pay", "close") == [200, 409]


class Apart(Case):
    """Each test has a row of its own."""

    def send(self, name, **options):
        return self.client.post(f"/{name}/{Booking.objects.create().pk}", **options).status_code

    def test_edit(self):
        assert self.send("edit") == 200

    def test_cancel(self):
        assert self.send("cancel") == 200

    def test_purge(self):
        assert self.send("purge", headers={"X-Key": "secret"}) == 200

    @override_settings(ADMIN_KEY=None)
    def test_purge_with_a_setting_that_other_tests_lack(self):
        assert self.send("purge") == 200


@override_settings(MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"])
class TwoUsers(Case):
    def use(self, pk):
        self.client.session.delete()  # as a login of another user does
        self.client.cookies.clear()
        session = self.client.session
        session["booking"] = pk
        session.save()
        return self.client.post("/use/sesame").status_code

    def test_the_second_user_comes_after_the_first_request(self):
        Token.objects.create(key="sesame")
        assert self.use(self.pk) == 200
        assert self.use(Booking.objects.create().pk) == 409


class Tasks(Case):
    def test_the_test_starts_a_task(self):
        assert self.post("edit") == [200]
        bookings.expire.delay(self.pk)

    def test_a_view_starts_a_task(self):
        assert self.client.post("/book").status_code == 200


class Command(Case):
    def test_a_view_and_a_command(self):
        assert self.post("like") == [200]
        call_command("age", years=2)


class JobsApart(Case):
    def test_view(self):
        assert self.post("like") == [200]

    def test_command(self):
        call_command("age", years=2)

    def test_periodic_task(self):
        bookings.age_all.delay()


class OneView(Case):
    def amend(self, **fields):
        return self.client.post("/amend", {"id": Booking.objects.create().pk, **fields}).status_code

    def test_note(self):
        assert self.amend(note="aisle") == 200

    def test_state(self):
        assert self.amend(state="paid") == 200


class Operations(Case):
    def test_count(self):
        assert self.client.post("/operate", {"operation": "count"}).status_code == 200

    def test_append(self):
        assert self.client.post("/operate", {"operation": "append"}).status_code == 200


class LimitInOneTest(Case):
    def test_four_claims(self):
        assert [self.client.post("/claim").status_code for _ in range(4)] == [200, 200, 200, 403]


class LimitInFixtures(Case):
    def claim(self, gift_count):
        Gift.objects.bulk_create([Gift() for _ in range(gift_count)])
        return self.client.post("/claim").status_code

    def test_a_first(self):
        assert self.claim(0) == 200

    def test_b_last(self):
        assert self.claim(2) == 200

    def test_c_refused(self):
        assert self.claim(3) == 403


class Harmless(Case):
    def test_version_check(self):
        assert self.post("revise") == [200]

    def test_count_in_the_response(self):
        assert self.post("like") == [200]

    def test_delete(self):
        assert self.post("remove") == [204]


@override_settings(BANK=Mock(name="bank"))
class Incidental(Case):
    def test_a_log_and_a_question(self):
        assert self.post("reopen") == [200]

    def test_a_mock_with_one_answer(self):
        with self.settings(BANK=Mock(name="bank", **{"get_receipt.side_effect": ["paid"]})):
            assert self.post("settle") == [200]

    def test_a_mail_after_a_delete(self):
        assert self.post("withdraw") == [200]

    def test_a_mail_before_a_delete(self):
        assert self.post("remind") == [200]

    def test_a_status(self):
        Token.objects.create(key="sesame")
        assert self.client.post("/approve/sesame").status_code == 302

    def test_a_new_secret(self):
        Token.objects.create(key="sesame")
        assert self.client.post("/set_up_otp/sesame").status_code == 200

    def test_a_token_beside_a_log_and_a_question(self):
        Token.objects.create(key="sesame")
        assert self.client.post("/sign_in/sesame").status_code == 200


@override_settings(MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"])
class WithSession(Case):
    def finish(self, path, **values):
        session = self.client.session
        session.update({"step": "last", **values})
        session.save()
        return self.client.post(path).status_code


class Login(WithSession):
    def test_a_last_step(self):
        assert self.finish("/new_key") == 200


class RenewedLogin(WithSession):
    def test_a_user_who_is_signed_in(self):
        assert self.finish("/new_key", _auth_user_id="1") == 200


class Stamps(Case):
    def test_a_time_alone(self):
        Member.objects.create()
        assert self.client.post("/arrive").status_code == 200

    def test_a_time_and_a_state(self):
        Member.objects.create()
        assert self.client.post("/join").status_code == 200


class SharedLines(WithSession):
    def test_mail(self):
        assert self.finish("/resend") == 200

    def test_gift(self):
        assert self.finish("/last_step_of_gift") == 200

    def test_booking(self):
        assert self.finish("/last_step_of_booking") == 200

    def test_oauth(self):
        with self.settings(BANK=Mock(name="bank", **{"post.side_effect": ["token"]})):
            assert self.finish("/log_in_with_provider") == 200

    def test_two_keys(self):
        assert self.client.post("/visit").status_code == 200


class OwnSave(Case):
    def test_a_harmless_view(self):
        Wallet.objects.create()
        assert self.client.post("/rename").status_code == 200

    def test_b_view_with_the_same_statements(self):
        Wallet.objects.create()
        assert self.client.post("/spend").status_code == 200


class CurrentRequest(Case):
    def test_a_context_variable_has_the_request(self):
        Gift.objects.bulk_create([Gift(), Gift()])
        request = RequestFactory().post("/")
        bookings.current_request.set(request)
        assert bookings.claim_as_current(request).status_code == 200


class Stuck(Case):
    def test_a_request_waits_for_an_interrupt(self):
        assert self.post("wait") == [200]


class Secret(Case):
    def test_token(self):
        Token.objects.create(key="sesame")
        assert self.client.post("/enter/sesame").status_code == 200


class Repeated(Case):
    def test_many_equal_requests(self):
        for _ in range(30):
            assert self.client.post(f"/edit/{Booking.objects.create().pk}").status_code == 200
            assert self.client.post("/give").status_code == 200


class Trigger(Case):
    def test_a_trigger_counts(self):
        connection.check_constraints()
        with connection.cursor() as cursor:
            cursor.execute("""CREATE OR REPLACE FUNCTION only_one() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN IF EXISTS (SELECT FROM shop_gift) THEN RAISE ''taken''; END IF; RETURN NEW; END';
                CREATE OR REPLACE TRIGGER only_one BEFORE INSERT ON shop_gift FOR EACH ROW EXECUTE FUNCTION only_one()""")
        assert self.client.post("/give").status_code == 200


class Factory(Case):
    def test_function(self):
        assert bookings.claim(RequestFactory().get("/")).status_code == 200
        Gift.objects.create()
        assert bookings.claim(AsyncRequestFactory().post("/")).status_code == 200
        assert bookings.claim(RequestFactory().post("/")).status_code == 403

    def test_rest_framework(self):
        Coupon.objects.create(code="tea")
        request = APIRequestFactory().post("/", {"code": "tea"}, format="json")
        force_authenticate(request, Gift.objects.create())
        assert views.api(request).status_code == 200


class Asynchronous(Case):
    async def test_client(self):
        await Coupon.objects.acreate(code="tea")
        assert (await self.async_client.post("/redeem/1", {"code": "tea"})).status_code == 200
