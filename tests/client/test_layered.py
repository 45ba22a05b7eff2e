"""The mapping behind the snapshots of a watched mapping."""

import random
import tracemalloc

from kvdb.client.recipes.layered import LayeredMapping


def test_every_version_keeps_its_contents():
    source, names = random.Random(1), [str(number) for number in range(60)]
    version, model, history = LayeredMapping(), {}, []
    for turn in range(500):
        written = dict.fromkeys(source.sample(names, source.randrange(3)), turn)
        deleted = source.sample(names, source.randrange(3))
        version = version.changed(written, deleted)
        model = {name: model[name] for name in model if name not in deleted} | written
        history.append((version, model))
    for version, model in history:
        assert {name: version[name] for name in names if name in version} == model
        assert (len(version), dict(version)) == (len(model), model)


def test_a_change_does_not_copy_all_keys():
    versions = [LayeredMapping(dict.fromkeys(map(str, range(20_000))))]
    tracemalloc.start()
    try:
        for number in range(200):
            versions.append(versions[-1].changed({str(number): 1}, ()))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 20_000 * 8 * 5  # five arrays of pointers to the keys
