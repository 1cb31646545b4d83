# Three nodes on one machine, for development. See docs/operate/containers.md.
#
#     docker compose --file packaging/compose.yaml up --detach
#     docker compose --file packaging/compose.yaml exec n1 kvnode found    # the first time only
#
# There is no TLS: every user of this machine, and every container of this network, can read and
# write.
name: kvraft

x-node: &node
  image: kvraft:0.5.0
  pull_policy: never # it is in no registry
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]

x-settings: &settings
  # The first members. It stays as it is when the cluster grows.
  KVNODE_CLUSTER: n1=n1:7217,n2=n2:7217,n3=n3:7217
  KVNODE_LISTEN_PEER: 0.0.0.0:7217
  KVNODE_LISTEN_HTTP: 0.0.0.0:7317
  KVNODE_HTTP_HOSTS: n1,n2,n3,n4,n5
  KVNODE_INSECURE: "true"

services:
  n1:
    <<: *node
    # If the image is missing, it is built once for all services.
    build: {context: .., dockerfile: packaging/Dockerfile}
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
  # Two more nodes, which start only if you name them or their profile.
  n4:
    <<: *node
    profiles: [five]
    environment:
      <<: *settings
      KVNODE_NAME: n4
      KVNODE_ADVERTISE_CLIENT: n4:7117
      KVNODE_ADVERTISE_PEER: n4:7217
      KVNODE_ADVERTISE_HTTP: 127.0.0.1:7320
    ports: ["127.0.0.1:7120:7117", "127.0.0.1:7320:7317"]
    volumes: ["n4:/data"]
  n5:
    <<: *node
    profiles: [five]
    environment:
      <<: *settings
      KVNODE_NAME: n5
      KVNODE_ADVERTISE_CLIENT: n5:7117
      KVNODE_ADVERTISE_PEER: n5:7217
      KVNODE_ADVERTISE_HTTP: 127.0.0.1:7321
    ports: ["127.0.0.1:7121:7117", "127.0.0.1:7321:7317"]
    volumes: ["n5:/data"]
  # The gateway for etcd's clients.
  etcd:
    <<: *node
    profiles: [etcd]
    entrypoint: [kvetcd]
    environment:
      KVETCD_LISTEN: 0.0.0.0:2379
      KVETCD_ENDPOINTS: n1,n2,n3
      KVETCD_INSECURE: "true"
    healthcheck: {disable: true} # that of the image is for a node
    tmpfs: [/data] # otherwise each new container would leave an empty volume behind
    ports: ["127.0.0.1:2379:2379"]
  # The continuous backup.
  archive:
    <<: *node
    profiles: [archive]
    entrypoint: [kvarchive]
    command: [run, /data/archive]
    environment:
      KVARCHIVE_ENDPOINTS: n1,n2,n3
      KVARCHIVE_UNENCRYPTED: "true"
    healthcheck: {disable: true}
    volumes: ["archive:/data"]

volumes:
  n1:
  n2:
  n3:
  n4:
  n5:
  # External, so that `down --volumes` does not delete the archive together with the cluster.
  archive: {name: kvraft-archive, external: true}
