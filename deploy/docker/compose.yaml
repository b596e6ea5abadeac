# docker compose --env-file deploy/docker/.env -f deploy/docker/compose.yaml up -d --build --wait
# Before: that file, here, with RESTANTE_SECRET_KEY, RESTANTE_PUBLIC_URL (https, what agents call) and DATABASE_PASSWORD,
# which has letters and digits alone: it stands in a URL, too (docs/how-to/deploy.md makes it).
name: restante

x-restante: &restante
  build: {context: ../.., dockerfile: deploy/docker/Dockerfile}
  image: restante
  environment: &environment
    RESTANTE_DATABASE_URL: mysql://restante:${DATABASE_PASSWORD:?}@database/restante
    RESTANTE_SECRET_KEY: ${RESTANTE_SECRET_KEY:?at least 32 random characters}
    RESTANTE_PUBLIC_URL: ${RESTANTE_PUBLIC_URL:?the https address that agents call}
    # the proxy that speaks TLS before it; with 0 every caller has the proxy's address
    RESTANTE_TRUSTED_PROXIES: "1"
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # streams are files
  ulimits: {nofile: 65536}

services:
  database:
    image: mysql:8.4
    environment:
      MYSQL_DATABASE: restante
      MYSQL_USER: restante
      MYSQL_PASSWORD: ${DATABASE_PASSWORD:?}
      MYSQL_RANDOM_ROOT_PASSWORD: "yes"
    # two thirds less in the binary log; what makes a commit durable is MySQL's default and stays
    command: [--binlog-row-image=MINIMAL, --character-set-server=utf8mb4]
    volumes: ["database:/var/lib/mysql"]
    healthcheck:
      test: [CMD, mysqladmin, ping, --silent, -h127.0.0.1]
      interval: 5s
      retries: 24

  # once before each start: the schema only grows, so old processes go on meanwhile
  migrate:
    <<: *restante
    command: [db, upgrade]
    depends_on: {database: {condition: service_healthy}}

  restante:
    <<: *restante
    # to the host alone: a proxy (deploy/proxies) lets others in
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["state:/var/lib/restante"]
    depends_on:
      database: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    restart: unless-stopped
    # draining takes 10 s, calls in progress have 30
    stop_grace_period: 60s

volumes:
  database:
  state:
