# A cluster on one machine: three store nodes and two gateways, with mutual TLS and login tokens.
# docs/operations/containers.md has the commands.
name: switchboard

x-container: &container
  image: ${SWITCHBOARD_IMAGE:-switchboard}
  # The default name is that of a local build. On a public registry it is not ours.
  pull_policy: never
  read_only: true
  security_opt: ["no-new-privileges:true"]

x-server: &server
  <<: *container
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits: { nofile: 524288 }

x-certificate: &certificate
  SWITCHBOARD_CLUSTER_CA: /run/switchboard/ca.pem
  SWITCHBOARD_CLUSTER_CERT: /run/switchboard/cluster.pem
  SWITCHBOARD_CLUSTER_KEY: /run/switchboard/cluster.key

x-store-client: &store-client
  <<: *certificate
  SWITCHBOARD_STORE: store-1:7400,store-2:7400,store-3:7400

x-store: &store
  <<: *server
  # Without a limit, each node plans with the memory of the whole machine. Set it in `.env`.
  mem_limit: ${SWITCHBOARD_STORE_MEMORY:-0}
  environment:
    <<: *certificate
    SWITCHBOARD_DATA: /var/lib/switchboard
    SWITCHBOARD_LISTEN: 0.0.0.0:7400
    SWITCHBOARD_HTTP: 0.0.0.0:7401
    SWITCHBOARD_LISTEN_RESP: 0.0.0.0:6379
    SWITCHBOARD_TLS_RESP_CERT: /run/switchboard/redis.pem
    SWITCHBOARD_TLS_RESP_KEY: /run/switchboard/redis.key
    # API keys are passwords too.
    SWITCHBOARD_RESP_PASSWORD_FILE: /run/switchboard/redis-password
    # For the HTTP port, which has no TLS. The gRPC port still demands certificates.
    SWITCHBOARD_INSECURE: "true"
  # One name for all nodes.
  networks: { default: { aliases: [store-redis] } }
  depends_on:
    certificates: { condition: service_completed_successfully }
  healthcheck:
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/7401 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && head -1 <&3 | grep -q 200
    interval: 5s
    start_period: 5m

x-gateway: &gateway
  <<: *server
  environment:
    <<: *store-client
    SWITCHBOARD_LISTEN: 0.0.0.0:7415
    SWITCHBOARD_LISTEN_TLS: 0.0.0.0:7411
    SWITCHBOARD_LISTEN_QUIC: 0.0.0.0:7413
    SWITCHBOARD_TLS_CERT: /run/switchboard/devices.pem
    SWITCHBOARD_TLS_KEY: /run/switchboard/devices.key
    SWITCHBOARD_AUTH_KEYS: /run/switchboard/login-key.pub
    SWITCHBOARD_ATTACHMENTS__DIRECTORY: /var/lib/switchboard/attachments
  volumes: ["gateway-secrets:/run/switchboard:ro", "attachments:/var/lib/switchboard"]
  depends_on:
    init: { condition: service_completed_successfully }

x-operator: &operator
  <<: *container
  cap_drop: [ALL]
  environment: *store-client
  volumes: ["operator-secrets:/run/switchboard:ro"]
  healthcheck: { disable: true }

services:
  # Creates the authorities, the login key and the password once, and renews the certificates at each run.
  certificates:
    <<: *container
    user: root
    network_mode: none
    healthcheck: { disable: true }
    environment:
      PUBLIC_HOST: ${SWITCHBOARD_PUBLIC_HOST:-localhost}
    volumes:
      - authorities:/secrets/authorities
      - node-secrets:/secrets/node
      - gateway-secrets:/secrets/gateway
      - operator-secrets:/secrets/operator
    entrypoint: [bash, -euc]
    command:
      - |
        cd /secrets/authorities
        for ca in cluster devices redis; do [ -f $$ca/ca.pem ] || switchboard cert init --dir $$ca; done
        [ -f login-key.pub ] || switchboard token key login-key
        [ -s redis-password ] || (umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >redis-password)
        issue() {
          switchboard cert issue "$$2" --dir "$$1" --replace "$${@:3}"
          for end in pem key; do cp "$$1/$$2.$$end" "../$$2/$$1.$$end"; done
        }
        issue cluster node --role node --host store-1,store-2,store-3
        issue cluster gateway --role gateway,chat --host gateway-1,gateway-2
        issue cluster operator --role operator
        issue devices gateway --host "gateway-1,gateway-2,$$PUBLIC_HOST"
        issue redis node --host "store-redis,store-1,store-2,store-3,localhost"
        cp login-key.pub ../gateway
        cp redis-password ../node
        cp login-key redis-password ../operator
        cp devices/ca.pem ../operator/devices-ca.pem
        cp redis/ca.pem ../operator/redis-ca.pem
        for role in node gateway operator; do
          cp cluster/ca.pem ../$$role
          chown -R --reference=/var/lib/switchboard ../$$role
        done

  store-1:
    <<: *store
    command: store --node-id 1 --advertise store-1:7400
    volumes: ["node-secrets:/run/switchboard:ro", "store-1:/var/lib/switchboard"]
    ports: ["127.0.0.1:7401:7401", "127.0.0.1:6381:6379"]
  store-2:
    <<: *store
    command: store --node-id 2 --advertise store-2:7400
    volumes: ["node-secrets:/run/switchboard:ro", "store-2:/var/lib/switchboard"]
    ports: ["127.0.0.1:6382:6379"]
  store-3:
    <<: *store
    command: store --node-id 3 --advertise store-3:7400
    volumes: ["node-secrets:/run/switchboard:ro", "store-3:/var/lib/switchboard"]
    ports: ["127.0.0.1:6383:6379"]

  # Only once: up to release 0.7.0, a repeated `cluster init` raises the format and prevents a rollback.
  init:
    <<: *operator
    volumes: ["operator-secrets:/run/switchboard:ro", "init:/var/lib/switchboard"]
    depends_on: [store-1, store-2, store-3]
    entrypoint: [bash, -euc]
    command:
      - |
        [ ! -f /var/lib/switchboard/created ] || exit 0
        until switchboard cluster init --store store-1:7400 \
          --peers 1=store-1:7400,2=store-2:7400,3=store-3:7400; do
          ((SECONDS < 300))
          sleep 1
        done
        touch /var/lib/switchboard/created

  gateway-1:
    <<: *gateway
    command: gateway --with-chat --name gateway-1 --advertise gateway-1:7415
    ports:
      - ${SWITCHBOARD_PUBLISH:-127.0.0.1}:7411:7411
      - ${SWITCHBOARD_PUBLISH:-127.0.0.1}:7413:7413/udp
  gateway-2:
    <<: *gateway
    command: gateway --with-chat --name gateway-2 --advertise gateway-2:7415
    ports:
      - ${SWITCHBOARD_PUBLISH:-127.0.0.1}:7511:7411
      - ${SWITCHBOARD_PUBLISH:-127.0.0.1}:7513:7413/udp

  # One backup a day, while COMPOSE_PROFILES has `backup`. The directory belongs on another disk.
  backup:
    <<: *operator
    profiles: [backup]
    restart: unless-stopped
    init: true
    volumes:
      - operator-secrets:/run/switchboard:ro
      - type: bind
        source: ${SWITCHBOARD_BACKUPS:-/var/backups/switchboard}
        target: /backup
        bind: { create_host_path: false }
    entrypoint: [bash, -euc]
    command:
      - |
        while :; do
          # A restart makes no further backup, which would push out an older one.
          [ -n "$$(find /backup -maxdepth 1 -name 'switchboard-*.sbb' -mtime -1)" ] ||
            timeout 6h switchboard backup create /backup --keep ${SWITCHBOARD_BACKUPS_KEPT:-7} || :
          sleep 600
        done

  # docker compose run --rm operator COMMAND…
  operator:
    <<: *operator
    profiles: [tools]
    command: cluster status

volumes:
  attachments:
  authorities:
  init:
  node-secrets:
  gateway-secrets:
  operator-secrets:
  store-1:
  store-2:
  store-3:
