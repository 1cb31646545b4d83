# A node in a container, without a shell or libraries: docker build --file packaging/Dockerfile --tag kvraft .
# Once, a file for each node, which proves who it is. The user in the container must be able to read it:
#   members=n1=10.0.0.1:7217,n2=10.0.0.2:7217,n3=10.0.0.3:7217
#   docker run --rm --user 0 --volume "$PWD:/out" kvraft certs init --certs-dir /out/certs --cluster $members
#   chown 10001 certs/node-*.pem
# On the machine of n1, with its file, once `init` with all members, then the node:
#   docker run --rm --volume kvraft:/data kvraft init --name n1 --cluster $members
#   docker run --detach --restart unless-stopped --stop-timeout 30 --network host --volume kvraft:/data --volume "$PWD/certs/node-n1.pem:/node.pem:ro" \
#     --env KVNODE_ADVERTISE_CLIENT=10.0.0.1:7117 --env KVCLI_ENDPOINTS=10.0.0.1 kvraft
FROM rust:1.95-bookworm AS build
COPY . /src
WORKDIR /src
RUN cargo xtask dist /dist && tar --extract --file /dist/kvraft-*-linux.tar.gz --directory /dist --strip-components=1 && mkdir /dist/data

FROM scratch
COPY --from=build /dist/bin/kvnode /dist/bin/kvcli /usr/bin/
COPY --from=build --chown=10001:10001 /dist/data /data
USER 10001:10001
VOLUME /data
ENV KVNODE_DATA_DIR=/data/node KVNODE_LISTEN_CLIENT=0.0.0.0:7117 KVNODE_TLS=/node.pem KVCLI_TLS=/node.pem
EXPOSE 7117 7217
# Any answer will do: a container is not ill because other nodes are. This command needs no role.
HEALTHCHECK --start-period=5m CMD ["/usr/bin/kvcli", "member", "list"]
ENTRYPOINT ["/usr/bin/kvnode"]
CMD ["run"]
