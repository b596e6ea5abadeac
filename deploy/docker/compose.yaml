# docker compose --env-file deploy/docker/.env -f deploy/docker/compose.yaml up -d --build --wait
# First create deploy/docker/.env with RESTANTE_SECRET_KEY, RESTANTE_PUBLIC_URL (the https URL that
# agents use) and DATABASE_PASSWORD. The password is part of a URL, so use only letters and digits.
name: restante

x-restante: &restante
  build: {context: ../.., dockerfile: deploy/docker/Dockerfile}
  image: restante
  environment: &environment
    RESTANTE_DATABASE_URL: mysql://restante:${DATABASE_PASSWORD:?}@database/restante
    RESTANTE_SECRET_KEY: ${RESTANTE_SECRET_KEY:?set it to at least 32 random characters}
    RESTANTE_PUBLIC_URL: ${RESTANTE_PUBLIC_URL:?set it to the https URL that agents use}
    # Trust one reverse proxy, which terminates TLS. With 0, every client has the proxy's IP address.
    RESTANTE_TRUSTED_PROXIES: "1"
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Each open stream uses a file descriptor.
  ulimits: {nofile: 65536}

services:
  database:
    image: mysql:8.4
    environment:
      MYSQL_DATABASE: restante
      MYSQL_USER: restante
      MYSQL_PASSWORD: ${DATABASE_PASSWORD:?}
      MYSQL_RANDOM_ROOT_PASSWORD: "yes"
    # MINIMAL shrinks the binary log by two thirds. MySQL's durability defaults are unchanged.
    command: [--binlog-row-image=MINIMAL, --character-set-server=utf8mb4]
    volumes: ["database:/var/lib/mysql"]
    healthcheck:
      test: [CMD, mysqladmin, ping, --silent, -h127.0.0.1]
      interval: 5s
      retries: 24

  # Runs before each start. Migrations only add to the schema, so running servers keep working.
  migrate:
    <<: *restante
    command: [db, upgrade]
    depends_on: {database: {condition: service_healthy}}

  restante:
    <<: *restante
    # Listen on loopback only. Clients connect through a reverse proxy (see deploy/proxies).
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["state:/var/lib/restante"]
    depends_on:
      database: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    restart: unless-stopped
    # Shutdown takes 10 s to drain streams, and up to 30 s to finish requests.
    stop_grace_period: 60s

volumes:
  database:
  state:
