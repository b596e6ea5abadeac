# docker build -f deploy/docker/Dockerfile -t restante .
# The build has two stages, so that the final image does not contain the source tree.
FROM python:3.13-slim-trixie AS build
WORKDIR /src
# Install the lock file first. It rarely changes, so Docker can cache this layer.
COPY requirements.lock ./
RUN python -m venv /opt/restante \
    && /opt/restante/bin/pip install --no-cache-dir --disable-pip-version-check --require-hashes -r requirements.lock
COPY pyproject.toml README.md LICENSE ./
COPY app.py wsgi.py ./
COPY restante restante
COPY blueprints blueprints
COPY restante_server restante_server
COPY migrations migrations
COPY static static
COPY templates templates
COPY docs docs
# hatchling is in the lock file, so this step downloads nothing.
RUN /opt/restante/bin/pip install --no-cache-dir --disable-pip-version-check --no-deps --no-build-isolation --no-index .

FROM python:3.13-slim-trixie
COPY --from=build /opt/restante /opt/restante
# Run as an unprivileged user that owns only the state directory. Group 0 can write to it too,
# because OpenShift and `docker run --user UID` choose another user and put it in that group.
RUN useradd --uid 10001 --home-dir /var/lib/restante --no-create-home --shell /usr/sbin/nologin restante \
    && install -d -o 10001 -g 0 -m 0770 /var/lib/restante
ENV PATH=/opt/restante/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    RESTANTE_INSTANCE=/var/lib/restante
USER 10001
WORKDIR /var/lib/restante
# Holds the checkpoint that detects a restored backup. With SQLite, it also holds the database.
VOLUME /var/lib/restante
EXPOSE 8000
# SIGTERM starts a graceful shutdown. Allow time for it with `docker stop -t 60`.
STOPSIGNAL SIGTERM
# The readiness check returns 503 during shutdown and while the database is unreachable.
# It ignores http_proxy, which Docker adds to every container behind a corporate proxy.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["python", "-P", "-c", "from urllib.request import ProxyHandler, build_opener; build_opener(ProxyHandler({})).open('http://127.0.0.1:8000/health/ready', timeout=4)"]
# Use the exec form, so that signals reach the server instead of a shell.
ENTRYPOINT ["restante"]
# This listens on all IPv4 and IPv6 addresses, or only on IPv4 if the host has no IPv6.
CMD ["serve", "--host", "::", "--port", "8000"]
