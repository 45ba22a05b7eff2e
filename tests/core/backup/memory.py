"""A `Storage` in memory that counts its requests as S3 would."""

from collections import Counter

from kvdb.core.backup.storage.interface import MissingObject

PAGE = 1000


class MemoryStorage:
    """@ivar requests: the number of requests, by kind."""

    url = "s3://bucket/kvdb"

    def __init__(self):
        self.objects, self.requests = {}, Counter()

    def put(self, name, data):
        self.requests["put"] += 1
        self.objects[name] = data

    def put_stream(self, name, pieces):
        self.put(name, b"".join(pieces))

    def get(self, name):
        self.requests["get"] += 1
        if name not in self.objects:
            raise MissingObject(f"{self.url}/{name} is missing")
        return self.objects[name]

    def stream(self, name):
        yield self.get(name)

    def list(self, folder, after=""):
        self.requests["list"] += 1
        names = [n for n in self.objects if n.startswith(f"{folder}/") and n > after]
        for count, name in enumerate(sorted(names)):
            self.requests["list"] += count > 0 and count % PAGE == 0
            yield name, len(self.objects[name])

    def delete(self, names):
        self.requests["delete"] += -(-len(names) // PAGE)
        for name in names:
            self.objects.pop(name, None)
