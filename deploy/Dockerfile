# With one wheel in dist/:  docker build -f deploy/Dockerfile -t quorate:0.7.0 .
# Keep the release of Debian while the volumes exist: another one sorts text differently.
ARG BASE=python:3.14-slim-bookworm

FROM $BASE AS build
ARG EXTRAS=tls,s3
COPY requirements.lock /build/
COPY deploy/install.sh /build/deploy/
COPY dist/quorate_db-0.7.0-py3-none-any.whl /build/
RUN sh /build/deploy/install.sh /opt/quorate /build/*.whl "$EXTRAS"

FROM $BASE
# The major versions of PostgreSQL, such as "15 18", or none. Their packages have the contrib modules.
ARG POSTGRESQL=15
# Further packages, such as postgresql-15-pgvector.
ARG PACKAGES=
# What Debian lacks comes from PostgreSQL's own repository.
RUN export DEBIAN_FRONTEND=noninteractive \
 && packages="$(for version in $POSTGRESQL; do echo "postgresql-$version"; done) $PACKAGES" \
 && mkdir -p /etc/postgresql-common/createcluster.d \
 && echo "create_main_cluster = false" > /etc/postgresql-common/createcluster.d/quorate.conf \
 && apt-get -qq update \
 && if ! apt-get -qq install --simulate $packages > /dev/null 2>&1; then \
      apt-get -qq install --no-install-recommends postgresql-common ca-certificates gnupg \
      && /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y; \
    fi \
 && apt-get -qq install --no-install-recommends ca-certificates tini $packages \
 && rm -rf /var/lib/apt/lists/* /etc/ssl/private/ssl-cert-snakeoil.key \
 && useradd --uid 10001 --user-group --home-dir /var/lib/quorate --shell /usr/sbin/nologin --no-log-init quorate \
 && install -d -o quorate -g quorate -m 700 /var/lib/quorate /var/cache/quorate /etc/quorate
COPY --from=build /opt/quorate /opt/quorate
COPY deploy/development.toml /opt/quorate/development.toml
ENV PATH=/opt/quorate/bin:$PATH QUORATE_CONFIG=/etc/quorate/node.toml
# A node notes there that its cluster is founded, so that it founds no empty one if the volumes with the data are lost.
ENV CACHE_DIRECTORY=/var/cache/quorate
USER 10001:10001
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 5432 6380 7100 7180 7280
HEALTHCHECK --interval=15s --timeout=10s --start-period=5m CMD ["quorate", "cluster", "health", "--check", "live"]
# The backends of a PostgreSQL that was killed are orphans. A new server does not start until they are reaped.
ENTRYPOINT ["tini", "--", "quorate"]
CMD ["serve", "--log-json"]
