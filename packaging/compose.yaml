# Three nodes on one machine: docker compose --file packaging/compose.yaml up --detach
# The first time only: docker compose --file packaging/compose.yaml exec n1 kvnode found
# There is no TLS: every user of this machine, and every container of this network, can read and write. See docs/operate/containers.md.
name: kvraft

x-node: &node
  image: kvraft
  pull_policy: never # build it from the Dockerfile beside this file
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]

x-settings: &settings
  KVNODE_CLUSTER: n1=n1:7217,n2=n2:7217,n3=n3:7217
  KVNODE_LISTEN_PEER: 0.0.0.0:7217
  KVNODE_LISTEN_HTTP: 0.0.0.0:7317
  KVNODE_HTTP_HOSTS: n1,n2,n3
  KVNODE_INSECURE: "true"

services:
  n1:
    <<: *node
    environment:
      <<: *settings
      KVNODE_NAME: n1
      KVNODE_ADVERTISE_CLIENT: n1:7117
      KVNODE_ADVERTISE_PEER: n1:7217
      KVNODE_ADVERTISE_HTTP: 127.0.0.1:7317
    ports: ["127.0.0.1:7117:7117", "127.0.0.1:7317:7317"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    environment:
      <<: *settings
      KVNODE_NAME: n2
      KVNODE_ADVERTISE_CLIENT: n2:7117
      KVNODE_ADVERTISE_PEER: n2:7217
      KVNODE_ADVERTISE_HTTP: 127.0.0.1:7318
    ports: ["127.0.0.1:7118:7117", "127.0.0.1:7318:7317"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    environment:
      <<: *settings
      KVNODE_NAME: n3
      KVNODE_ADVERTISE_CLIENT: n3:7117
      KVNODE_ADVERTISE_PEER: n3:7217
      KVNODE_ADVERTISE_HTTP: 127.0.0.1:7319
    ports: ["127.0.0.1:7119:7117", "127.0.0.1:7319:7317"]
    volumes: ["n3:/data"]
  # For etcd's clients, with `--profile etcd`: etcdctl --endpoints 127.0.0.1:2379 put greeting hello
  etcd:
    <<: *node
    profiles: [etcd]
    entrypoint: [kvetcd]
    environment:
      KVETCD_LISTEN: 0.0.0.0:2379
      KVETCD_ENDPOINTS: n1,n2,n3
      KVETCD_INSECURE: "true"
    healthcheck: {disable: true} # that of the image is for a node
    ports: ["127.0.0.1:2379:2379"]

volumes:
  n1:
  n2:
  n3:
