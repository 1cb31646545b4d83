# Makes the image from an unpacked release, in which this file is share/kvraft/Dockerfile. It pulls
# nothing and runs nothing. See docs/operate/containers.md.

# Without a shell, this is how to get an empty directory that can be given to the node's user.
FROM scratch AS build
WORKDIR /data

FROM scratch
COPY bin/kvnode bin/kvcli bin/kvetcd bin/kvarchive /usr/bin/
COPY share/kvraft/ca-certificates.crt /etc/ssl/certs/
COPY share/doc/kvraft/copyright /usr/share/doc/kvraft/
COPY share/doc/kvraft/LICENSE* /usr/share/doc/kvraft/
COPY --from=build --chown=10001:10001 /data /data
USER 10001:10001
VOLUME /data
ENV TMPDIR=/data KVNODE_DATA_DIR=/data/node KVNODE_LISTEN_CLIENT=0.0.0.0:7117
EXPOSE 2379 7117 7217 7317
# Any answer will do: a container is not ill because other nodes are. This command needs no role.
HEALTHCHECK --start-period=5m CMD ["/usr/bin/kvcli", "member", "list"]
ENTRYPOINT ["/usr/bin/kvnode"]
CMD ["run"]
