# Three nodes, the dashboard behind TLS, PostgreSQL and Redis on one machine. From this directory:
#
#   cp .env.example .env    # then edit it
#   mkdir -p tls            # add fullchain.pem and privkey.pem
#
# Start it, and deploy each release, with the next line. A plain `up` removes the old containers
# before it migrates, so a failed migration would leave no node and no dashboard.
#
#   docker compose build && docker compose up --exit-code-from migrate migrate && docker compose up -d
name: distcron

x-app: &app
  image: distcron:local
  # Needed in every service, or Compose tries to pull the image from a registry.
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  env_file: .env
  environment: &environment
    DATABASE_URL: postgres://distcron:${POSTGRES_PASSWORD:?see .env.example}@postgres:5432/distcron
    REDIS_URL: redis://:${REDIS_PASSWORD:?see .env.example}@redis:6379/1
  ulimits: {nofile: 65535}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

x-instance: &instance
  image: redis:7.4-alpine
  command: [redis-server, /etc/redis/distcron.conf, --requirepass, "${REDIS_PASSWORD}"]
  volumes: ["../redis/distcron.conf:/etc/redis/distcron.conf:ro"]
  profiles: [redlock]
  restart: unless-stopped

services:
  migrate:
    <<: *app
    command: [sh, -c, "python manage.py migrate --noinput && python manage.py collectstatic --noinput"]
    volumes: ["static:/srv/distcron/static"]
    depends_on:
      postgres: {condition: service_healthy}
    restart: "no"

  scheduler:
    <<: *app
    command: [python, manage.py, runscheduler, --log, json]
    environment:
      <<: *environment
      DISTCRON_ALIVE_FILE: /tmp/alive
    # A stop waits up to 59 minutes for running jobs, or for DISTCRON["DRAIN_SECONDS"].
    # Allow at least 15 s more.
    stop_grace_period: 3600s
    healthcheck:
      # The node's main loop touches this file every second. Podman 4.3 would split the
      # arguments of CMD at their spaces.
      test: [CMD-SHELL, "find /tmp/alive -mmin -1 | grep -q ."]
      interval: 20s
      start_period: 30s
    deploy:
      replicas: 3
    depends_on:
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_healthy}

  web:
    <<: *app
    # Longer than graceful_timeout (30) in project/gunicorn.conf.py.
    stop_grace_period: 40s
    healthcheck:
      test:
        - CMD-SHELL
        - python -c "import urllib.request as r; r.urlopen('http://localhost:8000/ready', timeout=5)"
      interval: 20s
      start_period: 30s
    depends_on:
      migrate: {condition: service_completed_successfully}

  nginx:
    image: nginx:1.28-alpine
    ports: ["80:80", "443:443"]
    ulimits: {nofile: 65535}
    volumes:
      - ../../nginx/distcron.conf:/etc/nginx/conf.d/default.conf:ro
      - ../../nginx:/etc/nginx/distcron:ro
      - ./upstream.conf:/etc/nginx/distcron/upstream.conf:ro
      - ./tls:/etc/distcron/tls:ro
      - static:/srv/distcron/static:ro
    depends_on:
      # Restart with the web service: nginx resolves its address only at startup.
      web: {condition: service_healthy, restart: true}
    restart: unless-stopped

  postgres:
    image: postgres:17-alpine
    environment:
      POSTGRES_USER: distcron
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD}
    volumes: ["postgres:/var/lib/postgresql/data"]
    shm_size: 256mb
    healthcheck:
      test: [CMD, pg_isready, --username, distcron, --host, 127.0.0.1]
      interval: 5s
      start_period: 30s
    restart: unless-stopped

  redis:
    image: redis:7.4-alpine
    command: [redis-server, /etc/redis/distcron.conf, --requirepass, "${REDIS_PASSWORD}"]
    volumes:
      - ../redis/distcron.conf:/etc/redis/distcron.conf:ro
      - redis:/data
    healthcheck:
      test: [CMD-SHELL, "redis-cli ping | grep -qE 'PONG|NOAUTH'"]
      interval: 5s
    restart: unless-stopped

  # Independent Redlock servers. On a single machine, they are only a demonstration.
  redis-a: *instance
  redis-b: *instance
  redis-c: *instance

  # Grafana is at http://localhost:3000; log in as admin.
  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:-}
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ../grafana/provisioning:/etc/grafana/provisioning:ro
      - ../grafana/distcron.json:/var/lib/grafana/dashboards/distcron.json:ro
      - grafana:/var/lib/grafana
    profiles: [monitoring]
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.5.0
    volumes:
      - ../prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/distcron.rules.yml:/etc/prometheus/distcron.rules.yml:ro
      - prometheus:/prometheus
    secrets: [metrics-token]
    profiles: [monitoring]
    restart: unless-stopped

secrets:
  metrics-token:
    environment: DISTCRON_METRICS_TOKEN

volumes:
  grafana:
  postgres:
  prometheus:
  redis:
  static:
