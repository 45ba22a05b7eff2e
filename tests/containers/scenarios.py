"""What happens to each cluster.  A scenario begins without containers and volumes."""

import os
import time
from contextlib import contextmanager

from tests.containers import images
from tests.containers.engine import address_of, containers, podman, volume_path
from tests.containers.site import CHECKOUT, HEALING_SECONDS, URLS, guide
from tests.support import ROOT
from tests.support.processes import ask, until

_ROLLOUT = "kubectl rollout status statefulset/kvdb"


def image(site):
    """One member runs from the image alone, and keeps its data in the volume."""
    build, start = guide("The image")[0].splitlines()
    site.type(build)
    for name in ("first start", "second start"):
        site.type(start.replace("docker run", "docker run --detach"))
        [container] = until(
            lambda: containers("--filter=health=healthy"), "health", HEALING_SECONDS
        )
        with site.step(name, count=1):
            site.type(f"docker exec {container} kvdbctl status")
        site.type(f"docker stop -t 60 {container}")


def compose(site):
    """The members of compose.yaml lose data, get new addresses, and are restored."""
    assert "hello" in site.type(*guide("Start with Compose"))
    _lose_compose_volume(site)
    _corrupt_volume(site)
    # Another network takes the subnet that Compose has given up.
    _change_addresses(
        site,
        "docker compose down; docker network create other; docker compose up --wait",
    )
    save, restore, start = guide("Back up and restore with Compose")
    _restore(site, save, restore + start)
    assert (volume_path("kvdb_kvdb1") / "data.~1~").is_dir()
    _restore(site, save, f"docker compose down --volumes\n{restore}{start}")


def kubernetes(site):
    """The pods grow and shrink, lose a volume, get new addresses and are restored."""
    site.type(*guide("Run without TLS or authentication"))
    grow, shrink = guide("Change the number of pods")
    with site.step("a fourth pod is added", count=4):
        site.type(grow)
    with site.step("the fourth pod is removed"):
        site.type(shrink)
    _lose_pod_volume(site)
    scale = "kubectl scale statefulset/kvdb --replicas"
    _change_addresses(site, f"{scale} 0; {scale} 3; {_ROLLOUT}")
    [save] = guide("Back up")
    _restore(site, save, "".join(guide("Restore")))


def old_compose(site):
    """The volumes of the compose.yaml of 0.12.0 serve the current one."""
    images.use_checkout(images.RELEASED_TREE, images.RELEASED, CHECKOUT)
    site.type(*guide("Start with Compose"))
    with site.step("the current checkout"):
        images.use_checkout(ROOT, images.CURRENT, CHECKOUT)
        site.type(*guide("Start with Compose"))
    _lose_compose_volume(site)


def old_kubernetes(site):
    """The ConfigMap and the volumes of 0.12.0 serve the current image and manifest."""
    images.use_checkout(images.RELEASED_TREE, images.RELEASED, CHECKOUT)
    [start] = guide("Run without TLS or authentication")
    # The manifest has another name in that release.
    site.type(start.replace("kubernetes-insecure.yaml", "kubernetes.yaml"))
    upgrade, _ = guide("Upgrade the pods")
    with site.step("the current image with the old ConfigMap"):
        site.type(upgrade.replace("REGISTRY/kvdb:NEW", images.CURRENT))
    _lose_pod_volume(site)
    with site.step("the current manifest"):
        images.use_checkout(ROOT, images.CURRENT, CHECKOUT)
        site.type(start)


@contextmanager
def _rejoining(site, name, container, position):
    """
    Check that the body makes only the member in `container` get a new id, and print
    how long after the container's last start all voters are healthy.

    @param position: the index of that member in `URLS`.
    """
    before = [one.id for one in site.healthy_voters()]

    def changed():
        after = [one.id for one in site.healthy_voters()]
        return [n for n, old in enumerate(before) if after[n] != old]

    with site.step(name):
        yield
        assert until(changed, "a new id", HEALING_SECONDS) == [position]
        ended = time.time()
        start = podman("inspect", "--format={{.State.StartedAt.UnixMilli}}", container)
        seconds = ended - int(start) / 1000
        print(f"    three healthy voters {seconds:.1f} s after its start", flush=True)


def _lose_compose_volume(site):
    with _rejoining(site, "a volume is deleted", "kvdb-kvdb2-1", 1):
        site.type(*guide("A lost or corrupt volume"))


def _lose_pod_volume(site):
    with _rejoining(site, "a volume is deleted", "kvdb-1", 1):
        site.type(*guide("Replace a lost volume"))


def _corrupt_volume(site):
    """Flip a bit that the third member of compose.yaml finds only when it is read."""
    value = os.urandom(20_000)  # which compression leaves as it is
    # Opening the store reads the blocks that hold a table's first and last keys.  A
    # large value on each side keeps the corrupt one out of those blocks.
    values = {"large-0": bytes(20_000), "large-1": value, "large-2": bytes(20_000)}
    for key, one in values.items():
        assert ask("PUT", f"{URLS[2]}/{key}", one).status == 204
    site.type("docker compose stop kvdb3")  # flushes the store
    for table in volume_path("kvdb_kvdb3").glob("data/store/*/*.sst"):
        content = bytearray(table.read_bytes())
        if (offset := content.find(value[1000:1100])) >= 0:
            content[offset] ^= 1
            table.write_bytes(content)
    site.type("docker compose start kvdb3")
    with _rejoining(site, "a store is corrupt", "kvdb-kvdb3-1", 2):
        assert ask("GET", f"{URLS[2]}/large-1").status == 503
    assert ask("GET", f"{URLS[2]}/large-1").body == value


def _change_addresses(site, script):
    """Let `script` recreate all containers, which must replace no member."""
    addresses = set(map(address_of, containers()))
    ids = [one.id for one in site.healthy_voters()]
    assert "Traceback" not in site.save_logs()
    with site.step("all containers get new addresses"):
        site.type(script)
    assert addresses.isdisjoint(map(address_of, containers()))
    assert [one.id for one in site.healthy_voters()] == ids


def _restore(site, save, restore):
    """Type both scripts, and check that only a write between them is gone."""
    site.type(save)
    site.type(f"curl --fail --silent {URLS[0]}/app/later -XPUT -d later")
    site.type(restore)
    with site.step("a backup is restored"):
        assert "/app/later" not in site.stored(URLS[0])


SCENARIOS = {
    one.__name__: one
    for one in (image, compose, kubernetes, old_compose, old_kubernetes)
}
