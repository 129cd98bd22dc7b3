import pickle
from unittest import mock

from django.core.files.base import ContentFile
from django.db.models import FileField
from django.db.models.fields.files import FieldFile
from django.test import SimpleTestCase
from django.utils import timezone

from quorate.django.storage import QuorateStorage


class StorageTests(SimpleTestCase):
    def setUp(self):
        self.storage = QuorateStorage(base_url="/media")
        self.addCleanup(lambda: [self.storage.delete(info.name) for info in self.storage.bucket.list()])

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
