# A member in a container: docs/guides/containers.md
FROM docker.io/library/python:3.13-slim AS build
WORKDIR /source
COPY pyproject.toml README.md LICENSE ./
COPY kvdb ./kvdb
COPY twisted ./twisted
RUN python -m venv /opt/kvdb && /opt/kvdb/bin/pip install --no-cache-dir '.[s3,age]'

FROM docker.io/library/python:3.13-slim
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/kvdb
COPY --from=build /opt/kvdb /opt/kvdb
ENV PATH=/opt/kvdb/bin:$PATH \
    KVDB_DATA_DIR=/var/lib/kvdb/data \
    KVDB_LISTEN_HOST="*" \
    KVDB_LISTEN_PEER_HOST="*"
USER 10001:10001
WORKDIR /var/lib/kvdb
VOLUME /var/lib/kvdb
EXPOSE 12379 12380
# Whether the process responds, asked directly even if HTTP_PROXY is set.
# It ignores the majority, which a restart would not bring back.  With TLS or another
# port, replace or disable it.  Podman keeps it only in a build with --format docker.
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m \
    CMD ["python", "-c", "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:12380/_/live', timeout=4)"]
ENTRYPOINT ["kvdb"]
