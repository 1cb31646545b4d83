# docs/operate/ansible.md explains these variables. Relative paths start at the inventory.
---
# The .deb or the tarball on the admin machine. This is the only variable that you must set.
kvraft_package: ""

# Set this on the command line, once, to allow founding a new cluster.
kvraft_found: false

# Further settings of the node, with the keys of kvnode.toml.
kvraft_settings: {}

# The settings in which one host differs. They are merged into kvraft_settings.
kvraft_host_settings: {}

# The name of the member.
kvraft_name: "{{ inventory_hostname }}"

# The host name or IP address at which clients and the other nodes reach this host.
kvraft_address: "{{ ansible_host | default(inventory_hostname) }}"

# The IP address to listen on. If it is empty, the node listens on kvraft_address if that is an IP
# address, and otherwise on all addresses.
kvraft_listen: ""

kvraft_client_port: 7117
kvraft_peer_port: 7217

# Further names and addresses for the node's certificate, such as those of a load balancer.
kvraft_certificate_hosts: []

# The directory on the admin machine that holds the CA and the certificates of this cluster.
kvraft_certs_dir: certs

# A certificate is renewed once it has fewer days left than this.
kvraft_renew_days: 60

# How long to wait for a node or the cluster to become healthy.
kvraft_timeout_seconds: 300

# The group of the inventory whose hosts form the cluster.
kvraft_group: kvraft

# The hosts that run an archiver, which makes a continuous backup.
kvraft_archive_hosts: []

# Where the archive is: s3://BUCKET/FOLDER, or a directory such as /var/lib/kvarchive.
kvraft_archive_target: ""

# The public key from `kvarchive keygen`, or several with commas between them.
kvraft_archive_recipient: ""

# How far back the archive reaches, such as 7d. If it is empty, nothing is pruned.
kvraft_archive_keep: ""

# Further variables of the archiver, such as AWS_SECRET_ACCESS_KEY. Secrets are never printed.
kvraft_archive_environment: {}
