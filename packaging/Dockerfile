# Compiles kvraft, and makes an image without a shell or libraries. See docs/operate/containers.md.
# release.Dockerfile makes the same image from a release's tarball, without a compiler.
FROM rust:1.100-bookworm AS build
COPY . /src
WORKDIR /src
RUN cargo xtask dist /dist && \
    tar --extract --file /dist/kvraft-*-linux.tar.gz --directory /dist --strip-components=1 && \
    mkdir /data

FROM scratch
COPY --from=build /dist/bin/kvnode /dist/bin/kvcli /dist/bin/kvetcd /dist/bin/kvarchive /usr/bin/
COPY --from=build /dist/share/kvraft/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /dist/share/doc/kvraft/copyright /usr/share/doc/kvraft/
COPY --from=build /dist/share/doc/kvraft/LICENSE* /usr/share/doc/kvraft/
COPY --from=build --chown=10001:10001 /data /data
USER 10001:10001
VOLUME /data
ENV TMPDIR=/data KVNODE_DATA_DIR=/data/node KVNODE_LISTEN_CLIENT=0.0.0.0:7117
EXPOSE 2379 7117 7217 7317
# Any answer will do: a container is not ill because other nodes are. This command needs no role.
HEALTHCHECK --start-period=5m CMD ["/usr/bin/kvcli", "member", "list"]
ENTRYPOINT ["/usr/bin/kvnode"]
CMD ["run"]
