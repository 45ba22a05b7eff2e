# Three members on one machine, without access from other machines:
#
#   docker compose up --build --wait
#
# See docs/guides/containers.md.
name: kvdb

x-member: &member
  image: kvdb
  # kvdb1 builds the image for all three.  A registry's image of that name is not ours.
  pull_policy: never
  environment:
    KVDB_CLUSTER: http://kvdb1:12379,http://kvdb2:12379,http://kvdb3:12379
    KVDB_REJOIN: "true"  # a member whose volume is lost or corrupt returns by itself
  # A member that finds its store corrupt exits, and rejoins at its next start.
  restart: unless-stopped
  stop_grace_period: 1m

services:
  kvdb1:
    <<: *member
    build:
      context: .
      dockerfile: Containerfile
    pull_policy: build
    command: ["--id", "1"]
    ports: ["127.0.0.1:12380:12380"]
    volumes: ["kvdb1:/var/lib/kvdb"]
  kvdb2:
    <<: *member
    command: ["--id", "2"]
    ports: ["127.0.0.1:22380:12380"]
    volumes: ["kvdb2:/var/lib/kvdb"]
  kvdb3:
    <<: *member
    command: ["--id", "3"]
    ports: ["127.0.0.1:32380:12380"]
    volumes: ["kvdb3:/var/lib/kvdb"]

volumes:
  kvdb1:
  kvdb2:
  kvdb3:
