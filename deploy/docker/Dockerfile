# docker build -f deploy/docker/Dockerfile -t restante .
# Two stages: what builds is not in what runs.
FROM python:3.13-slim-bookworm AS build
WORKDIR /src
# the lock first: it changes seldom, so its layer is kept; hashes are checked, whatever index it comes from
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
# nothing unlocked: hatchling is in the lock
RUN /opt/restante/bin/pip install --no-cache-dir --disable-pip-version-check --no-deps --no-build-isolation --no-index .

FROM python:3.13-slim-bookworm
COPY --from=build /opt/restante /opt/restante
# a user of its own with nothing but the folder of its state
RUN useradd --system --uid 10001 --home-dir /var/lib/restante --create-home restante
ENV PATH=/opt/restante/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    RESTANTE_INSTANCE=/var/lib/restante
USER 10001
WORKDIR /var/lib/restante
# on SQLite the database too; on a server what was seen of it, so that a restored backup is noticed
VOLUME /var/lib/restante
EXPOSE 8000
# SIGTERM drains, which `docker stop` has to wait for: -t 60, or stop_grace_period as in compose.yaml
STOPSIGNAL SIGTERM
# traffic may come: 503 while it drains or its database does not answer
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["python", "-P", "-c", "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/health/ready', timeout=4)"]
# in the form of a list, so that the signal reaches it and no shell
ENTRYPOINT ["restante"]
CMD ["serve", "--host", "0.0.0.0", "--port", "8000"]
