"""
Builds the image, and types docs/guides/containers.md, with Podman.

    images.py      makes a stand-in for the base image, and builds kvdb's images on it
    engine.py      runs Podman in namespaces of its own, as `docker`
    pods.py        runs the pod of a manifest as a container
    kubectl.py     stands in for the guide's commands of `kubectl`
    site.py        types the guide's commands, and checks that no write is lost
    scenarios.py   what happens to each cluster
    __main__.py    runs the scenarios

Not covered: nothing runs the Services, the disruption budget or the limits of
resources, which are only checked against the schemas of Kubernetes.
"""
