import pickle
import tempfile
import time
from pathlib import Path
from unittest import mock

from asgiref.sync import sync_to_async
from django.core.exceptions import SuspiciousFileOperation
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage, storages
from django.db.models import FileField
from django.db.models.fields.files import FieldFile
from django.test import RequestFactory, SimpleTestCase
from django.utils import timezone

from quorate.django.storage import QuorateStorage
from quorate.django.views import serve


class StorageTests(SimpleTestCase):
    def setUp(self):
        self.storage = QuorateStorage(base_url="/media")
        self.addCleanup(lambda: [self.storage.bucket.delete(info.name) for info in self.storage.bucket.list()])

    def test_files_are_saved_listed_and_deleted(self):
        storage, before = self.storage, timezone.now()
        for name in ("a/b/c.txt", "a/d é.txt"):
            self.assertEqual(storage.save(name, ContentFile("é")), name)
        self.assertEqual((storage.listdir(""), storage.listdir("a")), ((["a"], []), (["b"], ["d é.txt"])))
        self.assertEqual((storage.size("a/d é.txt"), storage.url("a/d é.txt")), (2, "/media/a/d%20%C3%A9.txt"))
        self.assertLessEqual(before, storage.get_modified_time("a/b/c.txt"))
        self.assertTrue(storage.exists("a/b"))
        storage.delete("a/b/c.txt")
        self.assertFalse(storage.exists("a/b"))
        self.assertRaises(FileNotFoundError, storage.open, "a/b/c.txt")

    def test_a_name_that_is_taken_during_the_upload_is_not_overwritten(self):
        self.storage.save("x.txt", ContentFile(b"first"))
        with mock.patch.object(self.storage, "exists", side_effect=[False, True, False]):
            name = self.storage.save("x.txt", ContentFile(b"second"))
        self.assertEqual([self.storage.bucket.get(one) for one in ("x.txt", name)], [b"first", b"second"])
        self.assertEqual(QuorateStorage(allow_overwrite=True).save("x.txt", ContentFile(b"third")), "x.txt")

    def test_the_file_of_a_field_can_be_opened_again(self):
        storage = pickle.loads(pickle.dumps(self.storage))
        file = FieldFile(None, FileField(storage=storage), storage.save("lines", ContentFile(b"a\nb\n")))
        for _ in range(2):
            with file.open():
                self.assertEqual((list(file), file.size), ([b"a\n", b"b\n"], 4))

    def test_a_file_is_opened_again_with_the_arguments_of_open(self):
        file = self.storage.open(self.storage.save("latin", ContentFile(b"\xe9\r\n")))
        file.close()
        with file.open("r", -1, "latin-1", newline=""):
            self.assertEqual(file.read(), "é\r\n")

    def test_modes_and_paths_mean_what_they_mean_on_disk(self):
        def outcome(call, *args):
            try:
                return call(*args)
            except Exception as error:
                return next(kind for kind in type(error).__mro__ if not kind.__name__.startswith("_"))

        def use(storage, name, mode):
            with storage.open(name, mode) as file:
                seen = [outcome(file.read), file.seek(0), outcome(file.write, b"X" if "b" in mode else "X")]
            with storage.open(name) as file:
                return seen, file.read(), file.size

        def outcomes(storage):
            for mode in ("r", "rt", "rb", "r+", "r+b", "w", "wb", "w+", "a", "ab", "a+", "x", "xb", "rw", "", "rbt"):
                name = storage.save(f"./d//{mode}.txt", ContentFile(b"one\r\ntwo"))
                yield name, outcome(use, storage, Path(name), mode), outcome(use, storage, f"d/new{mode}", mode)
            for name in ("d/./r.txt", "e/../d/r.txt", Path("d/r.txt"), "../x", "d/" * 200 + "x", "none"):
                yield name, outcome(storage.exists, name), outcome(storage.size, name), outcome(use, storage, name, "r")
            for name in ("d", "d/", "/x"):
                yield name, [outcome(use, storage, name, mode) for mode in "rwa"]
            yield outcome(use, storage, "d", "x"), outcome(storage.delete, "d/none")
            for name in ("d/r.txt/x", "d/r.txt/x/y", "/x"):
                yield outcome(use, storage, name, "r"), outcome(storage.size, name)
            yield storage.delete("./d//r.txt"), sorted(storage.listdir(Path("d"))[1]), storage.url(Path("d/a?b"))

        with tempfile.TemporaryDirectory() as directory:
            for own, peer in zip(outcomes(self.storage), outcomes(FileSystemStorage(directory)), strict=True):
                self.assertEqual(own, peer)

    def test_a_name_that_an_earlier_release_stored_unchanged_is_found(self):
        self.storage.bucket.put("a//b", b"old")
        self.assertEqual(self.storage.open("a//b").read(), b"old")

    def test_a_name_can_be_both_a_file_and_a_directory(self):
        self.storage.save("cat.jpg", ContentFile(b"large"))
        self.assertEqual(self.storage.listdir("cat.jpg"), ([], []))
        self.assertRaises(FileNotFoundError, self.storage.open, "cat.jpg/small.jpg")
        self.storage.save("cat.jpg/small.jpg", ContentFile(b"small"))
        self.assertEqual(self.storage.listdir(""), (["cat.jpg"], ["cat.jpg"]))
        for _ in range(2):
            self.storage.delete("cat.jpg")
            self.assertEqual(self.storage.listdir(""), (["cat.jpg"], []))

    def test_no_spelling_reaches_a_private_file(self):
        storages["bills"].save("1.txt", ContentFile("mine"))
        for name in (".quorate/private/1.txt", "/.quorate/private/1.txt", ".//.quorate/private"):
            for call in (self.storage.open, self.storage.exists, self.storage.delete, self.storage.listdir):
                self.assertRaises(SuspiciousFileOperation, call, name)

    def test_the_site_serves_ranges_and_conditions(self):
        url = self.storage.url(self.storage.save("a/é #?%.png", ContentFile(b"0123456789")))
        tag = self.client.head(url)["ETag"]
        for headers, expected in [
            ({}, (200, b"0123456789")),
            ({"Range": "bytes=2-3", "If-Range": tag}, (206, b"23")),
            ({"Range": "bytes=8-99"}, (206, b"89")),
            ({"Range": "bytes=0-0"}, (206, b"0")),
            ({"Range": "bytes=-1"}, (206, b"9")),
            ({"Range": "bytes=10-"}, (416, b"")),
            ({"Range": "bytes=2-3", "If-Range": '"old"'}, (200, b"0123456789")),
            ({"If-None-Match": f'"old", W/{tag}'}, (304, b"")),
            ({"If-Match": '"old"'}, (412, b"")),
        ]:
            response = self.client.get(url, headers=headers)
            self.assertEqual((response.status_code, response.getvalue()), expected, headers)

    def test_a_storage_chooses_how_long_browsers_keep_its_files(self):
        name = self.storage.save("logo.png", ContentFile(b""))
        for options, expected in [({}, "no-cache"), ({"max_age": "1h"}, "max-age=3600")]:
            response = serve(RequestFactory().get("/"), name, [QuorateStorage(**options)])
            self.assertEqual(response["Cache-Control"], expected)

    async def test_an_asynchronous_server_gets_a_file_in_pieces(self):
        await sync_to_async(self.storage.save)("large", ContentFile(bytes(2**20 + 1)))
        response = await self.async_client.get("/media/large")
        self.assertEqual([len(piece) async for piece in response.streaming_content], [2**20, 1])

    def test_an_upload_cannot_run_as_part_of_the_site(self):
        for name in ("a.html", "a.SVG", "a.xhtml", "a.xml", "a.js", "a.png.htm", "a"):
            response = self.client.get(self.storage.url(self.storage.save(name, ContentFile("<script>"))))
            self.assertIn(response["Content-Type"], ("application/octet-stream", "image/svg+xml"))
            self.assertEqual(
                (response["Content-Disposition"], response["X-Content-Type-Options"]), ("attachment", "nosniff")
            )
            self.assertTrue(response["Content-Security-Policy"].startswith("sandbox;"))

    def test_a_private_file_needs_its_own_url_in_time(self):
        bills = storages["bills"]
        url = bills.url(bills.save("1.txt", ContentFile("mine")), expires="10m")
        bills.save("2.txt", ContentFile("yours"))
        self.assertEqual(self.client.get(url).getvalue(), b"mine")
        others = [url.replace("1.txt", "2.txt"), url.replace("expires=", "expires=1"), "/media/1.txt"]
        others += ["/media/.quorate/private/1.txt", "/media/./.quorate/signing-key"]
        self.assertEqual([self.client.get(other).status_code for other in others], [403, 403, 404, 404, 404])
        with mock.patch("quorate.django.views.time", time=lambda: time.time() + 602):
            self.assertEqual(self.client.get(url).status_code, 403)
        self.assertEqual((self.storage.listdir(""), bills.listdir("")), (([], []), ([], ["1.txt", "2.txt"])))
        self.assertRaises(SuspiciousFileOperation, self.storage.open, "x/../.quorate/private/1.txt")
