# Three core nodes and two edges on one machine. See docs/install.md.
name: mast

x-node: &node
  image: ${MAST_IMAGE:-mast:0.1.5}
  # No image is published: load the one from release.sh first.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # node.drain_timeout, plus time to release the lease and stop nats-server.
  stop_grace_period: 45s

# A cluster token turns on mutual TLS. A plain secret works too, without TLS; only it needs CORES and JOIN below.
x-secret: &secret
  MAST__CLUSTER__SECRET: ${MAST_CLUSTER_SECRET:?set it to the output of mast cluster init --print core1 core2 core3}

x-core: &core
  <<: *node
  environment:
    <<: *secret
    MAST__CLUSTER__ROLE: core
    MAST__CLUSTER__CORES: core1,core2,core3

x-edge: &edge
  <<: *node
  environment:
    <<: *secret
    MAST__CLUSTER__ROLE: edge
    MAST__CLUSTER__JOIN: core1,core2,core3
    MAST__LISTENER__MQTT__BIND: 0.0.0.0
    MAST__LISTENER__MQTT__PORT: "1883"
    MAST__AUTH__ALLOW_ANONYMOUS: "false"
    MAST__ADMIN__BIND: 0.0.0.0:18083
  # Core nodes must not wait for each other: none is healthy until they have elected a leader.
  depends_on:
    core1: {condition: service_healthy}
    core2: {condition: service_healthy}
    core3: {condition: service_healthy}

# A node's name is its host name.
services:
  core1:
    <<: *core
    hostname: core1
    volumes: ["core1:/var/lib/mast"]
  core2:
    <<: *core
    hostname: core2
    volumes: ["core2:/var/lib/mast"]
  core3:
    <<: *core
    hostname: core3
    volumes: ["core3:/var/lib/mast"]
  edge1:
    <<: *edge
    hostname: edge1
    volumes: ["edge1:/var/lib/mast"]
    ports: ["1883:1883", "127.0.0.1:18083:18083"]
  edge2:
    <<: *edge
    hostname: edge2
    volumes: ["edge2:/var/lib/mast"]
    ports: ["1884:1883", "127.0.0.1:18084:18083"]

volumes:
  core1:
  core2:
  core3:
  edge1:
  edge2:
