# With one wheel in dist/:  docker build -f deploy/Dockerfile -t quorate:0.7.0 .
FROM python:3.11-slim-bookworm AS build
ARG EXTRAS=tls,s3
COPY requirements.lock /build/
COPY deploy/install.sh /build/deploy/
COPY dist/quorate_db-0.7.0-py3-none-any.whl /build/
RUN sh /build/deploy/install.sh /opt/quorate /build/*.whl "$EXTRAS"

FROM python:3.11-slim-bookworm
# The base image has no bytecode, and a read-only container would compile the standard library at every start.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=2)" \
 && useradd --uid 10001 --user-group --home-dir /var/lib/quorate --shell /usr/sbin/nologin --no-log-init quorate \
 && install -d -o quorate -g quorate -m 700 /var/lib/quorate /var/cache/quorate /etc/quorate
COPY --from=build /opt/quorate /opt/quorate
ENV PATH=/opt/quorate/bin:$PATH QUORATE_CONFIG=/etc/quorate/node.toml
# A node notes there that its cluster is founded, so that it founds no empty one if the volumes with the data are lost.
ENV CACHE_DIRECTORY=/var/cache/quorate
USER 10001:10001
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 6380 7100 7180
HEALTHCHECK --interval=15s --timeout=10s --start-period=5m CMD ["quorate", "cluster", "health", "--check", "live"]
ENTRYPOINT ["quorate"]
CMD ["serve", "--log-json"]
