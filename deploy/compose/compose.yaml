# Three nodes on one machine, with Prometheus and Grafana, to try things out:
#
#     docker compose -f deploy/compose/compose.yaml up --build
#
#     127.0.0.1:8087, 8187, 8287   Protocol Buffers clients: RONDEL_HOSTS of `rondel kv`
#     127.0.0.1:8098               HTTP clients
#     127.0.0.1:8093               the dashboard, and `rondel status`
#     127.0.0.1:9090               Prometheus, with the alerts
#     127.0.0.1:3000               Grafana, with Rondel's panels
#
# The nodes find each other by name (see deploy/container/rondel-member). Only this machine and the containers can reach them.
#
# The nodes warn if their UDP buffers are small. A container can't raise the limits, so run this on the host:
#
#     sysctl -w net.core.rmem_max=4194304 net.core.wmem_max=4194304

name: rondel

x-node: &node
  image: rondel
  pull_policy: never
  entrypoint: [rondel-member]
  command: []
  environment: {FOUNDERS: 3}
  networks: [nodes]
  restart: unless-stopped
  stop_grace_period: 1m
  ulimits:
    nofile: 65536

services:
  rondel-0:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/container/Containerfile
      args: [SOURCE_COMMIT, DIST_FLAGS=--no-pgo]
    hostname: rondel-0
    ports: ["127.0.0.1:8087:8087", "127.0.0.1:8098:8098", "127.0.0.1:8093:8093"]
    volumes: ["data-0:/var/lib/rondel"]
  rondel-1:
    <<: *node
    hostname: rondel-1
    ports: ["127.0.0.1:8187:8087"]
    volumes: ["data-1:/var/lib/rondel"]
  rondel-2:
    <<: *node
    hostname: rondel-2
    ports: ["127.0.0.1:8287:8087"]
    volumes: ["data-2:/var/lib/rondel"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    networks: [nodes]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
  grafana:
    image: grafana/grafana:12.1.1
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/dashboards/rondel.json
    networks: [nodes]
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana.yml:/etc/grafana/provisioning/datasources/rondel.yml:ro
      - ./dashboards.yml:/etc/grafana/provisioning/dashboards/rondel.yml:ro
      - ../grafana/rondel.json:/etc/dashboards/rondel.json:ro

networks:
  nodes:

volumes:
  data-0:
  data-1:
  data-2:
  prometheus:
