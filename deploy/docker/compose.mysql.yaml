# Adds MySQL to compose.yaml. See "Move to MySQL" in docs/how-to/customize-a-deployment.md.
# Set DATABASE_PASSWORD in .env. The password is part of a URL, so use only letters and digits.
x-on-mysql: &on-mysql
  environment:
    RESTANTE_DATABASE_URL: &url mysql://restante:${DATABASE_PASSWORD:?}@database/restante
    # Keep the key that was created with the SQLite database.
    RESTANTE_SECRET_KEY_FILE: /var/lib/restante/secret.key
  depends_on: &database {database: {condition: service_healthy}}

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
    restart: unless-stopped
    logging: {driver: local}

  migrate: *on-mysql
  restante: *on-mysql
  init: *on-mysql

  # Copies the SQLite database to MySQL.
  copy:
    image: restante
    pull_policy: never
    profiles: [commands]
    command: [db, copy, --to, *url]
    volumes: ["state:/var/lib/restante"]
    depends_on: *database

volumes:
  database:
