# The README's application: PostgreSQL, MariaDB, a coordinator and its page, where examples/python/order.py expects them.
# It is for your own machine. It has no TLS and well-known passwords, so it publishes its ports only on loopback.
name: covenant-orders

services:
  postgres:
    image: docker.io/library/postgres:18
    command: [postgres, -c, max_prepared_transactions=100]
    environment: { POSTGRES_PASSWORD: postgres }
    volumes:
      - { type: volume, source: postgres, target: /var/lib/postgresql }
      - { type: bind, source: ./orders.sql, target: /docker-entrypoint-initdb.d/orders.sql, read_only: true }
    ports: ["127.0.0.1:5432:5432"]
    # While it runs the script, the server listens only on its socket.
    healthcheck: { test: [CMD, pg_isready, --host=127.0.0.1], interval: 2s, start_period: 60s }

  mariadb:
    image: docker.io/library/mariadb:11.8
    environment: { MARIADB_RANDOM_ROOT_PASSWORD: "yes" }
    volumes:
      - { type: volume, source: mariadb, target: /var/lib/mysql }
      - { type: bind, source: ./stock.sql, target: /docker-entrypoint-initdb.d/stock.sql, read_only: true }
    ports: ["127.0.0.1:3306:3306"]
    healthcheck: { test: [CMD, healthcheck.sh, --connect, --innodb_initialized], interval: 2s, start_period: 60s }

  coordinator:
    image: covenant:0.2.0
    build: { context: ../.., dockerfile: deploy/Containerfile }
    # An image of this name in a registry is not ours.
    pull_policy: never
    command: [serve, --config=/etc/covenant/covenant.toml]
    depends_on:
      postgres: { condition: service_healthy }
      mariadb: { condition: service_healthy }
    # A server calls abort() when an fsync fails, which process 1 cannot do.
    init: true
    restart: unless-stopped
    stop_grace_period: 20s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes:
      - { type: volume, source: coordinator, target: /data }
      - { type: bind, source: ./covenant.toml, target: /etc/covenant/covenant.toml, read_only: true }
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7401:7401", "127.0.0.1:7480:7480"]
    healthcheck:
      # The image has bash and no curl.
      test:
        - CMD
        - bash
        - -c
        - exec 3<>/dev/tcp/127.0.0.1/7401 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && grep -q '^HTTP/... 200' <&3
      interval: 2s
      start_period: 60s

volumes:
  postgres: {}
  mariadb: {}
  coordinator: {}
