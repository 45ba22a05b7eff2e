"""What happens to each cluster.  A scenario begins without containers and volumes."""

from tests.containers import images
from tests.containers.engine import address_of, containers, volume_path
from tests.containers.site import CHECKOUT, HEALING_SECONDS, URLS, guide
from tests.support import ROOT
from tests.support.processes import until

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
    """The members of compose.yaml get new addresses, and are restored."""
    assert "hello" in site.type(*guide("Run in containers"))
    # Another network takes the subnet that Compose has given up.
    _change_addresses(
        site,
        "docker compose down; docker network create other; docker compose up --wait",
    )
    save, restore, start = guide("Back up and restore")
    _restore(site, save, restore + start)
    assert (volume_path("kvdb_kvdb1") / "data.~1~").is_dir()
    _restore(site, save, f"docker compose down --volumes\n{restore}{start}")


def kubernetes(site):
    """The pods get new addresses, and are restored."""
    site.type(*guide("Kubernetes"))
    scale = "kubectl scale statefulset/kvdb --replicas"
    _change_addresses(site, f"{scale} 0; {scale} 3; {_ROLLOUT}")
    [save] = guide("Back up from Kubernetes")
    _restore(site, save, "".join(guide("Restore in Kubernetes")))


def old_compose(site):
    """The volumes of the compose.yaml of 0.5.0 serve the current one."""
    images.use_checkout(images.RELEASED_TREE, images.RELEASED, CHECKOUT)
    site.type(*guide("Run in containers"))
    with site.step("the current checkout"):
        images.use_checkout(ROOT, images.CURRENT, CHECKOUT)
        site.type(*guide("Run in containers"))


def old_kubernetes(site):
    """The ConfigMap and the volumes of 0.5.0 serve the current image and manifest."""
    images.use_checkout(images.RELEASED_TREE, images.RELEASED, CHECKOUT)
    site.type(*guide("Kubernetes"))
    [upgrade] = guide("Upgrade the pods")
    with site.step("the current image with the old ConfigMap"):
        site.type(upgrade.replace("REGISTRY/kvdb:NEW", images.CURRENT))
    with site.step("the current manifest"):
        images.use_checkout(ROOT, images.CURRENT, CHECKOUT)
        site.type(*guide("Kubernetes"))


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
