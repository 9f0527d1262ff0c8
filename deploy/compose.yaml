# A coordinator and two ledgers. From the root of the repository:
#   docker compose -f deploy/compose.yaml up --build --detach
#   docker compose -f deploy/compose.yaml exec coordinator \
#     covenant transfer --from ledger-a/alice --to ledger-b/bob --amount 100000
#
# There is no encryption and no authentication: the three talk on a network of their own, and the published
# ports are open to this host only.
name: covenant

x-covenant: &covenant
  image: covenant:0.1.0
  build:
    context: ..
    dockerfile: deploy/Containerfile
  # The kernel keeps SIGABRT from process 1, and abort(), by which a process ends when a force failed, would have to
  # end by a fault instead.
  init: true
  # A coordinator that is down leaves branches in doubt, and they hold money until it is back.
  restart: unless-stopped
  # A coordinator ends at the latest 5 s after its drain (sessions.drain_ms, 10 s); a ledger needs 10 s at most.
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [covenant]

x-healthcheck: &healthcheck
  interval: 5s
  timeout: 3s
  retries: 3
  # A start replays the log; failures do not count until this has passed.
  start_period: 60s

services:
  coordinator:
    <<: *covenant
    command: ["serve", "--name", "c1", "--data-dir", "/data/c1", "--listen", "0.0.0.0:7400", "--default-metrics-listen", "0.0.0.0:7401"]
    volumes: ["coordinator:/data"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7401:7401"]
    healthcheck:
      <<: *healthcheck
      # Answers only when the log is replayed.
      test: ["CMD", "covenant", "participant", "list", "--endpoint", "http://127.0.0.1:7400"]

  ledger-a:
    <<: *covenant
    command:
      - ledger
      - --name=ledger-a
      - --data-dir=/data/ledger-a
      - --coordinator=http://coordinator:7400
      - --listen=0.0.0.0:7410
      - --metrics-listen=0.0.0.0:7421
      - --open=alice=500000:THB
    volumes: ["ledger-a:/data"]
    ports: ["127.0.0.1:7410:7410", "127.0.0.1:7421:7421"]
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "covenant", "accounts", "--ledger", "http://127.0.0.1:7410"]

  ledger-b:
    <<: *covenant
    command:
      - ledger
      - --name=ledger-b
      - --data-dir=/data/ledger-b
      - --coordinator=http://coordinator:7400
      - --listen=0.0.0.0:7410
      - --metrics-listen=0.0.0.0:7421
      - --open=bob=0:THB
    volumes: ["ledger-b:/data"]
    ports: ["127.0.0.1:7411:7410", "127.0.0.1:7422:7421"]
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "covenant", "accounts", "--ledger", "http://127.0.0.1:7410"]

networks:
  covenant: {}

# One volume per process and never shared: a log has one writer. They must lie on a disk.
volumes:
  coordinator: {}
  ledger-a: {}
  ledger-b: {}
