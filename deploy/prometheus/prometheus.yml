# Scrapes the admin listener of every node (`listen.admin`, port 8093 by default). Replace these targets, the three nodes of
# `rondel dev`, with your own. Each cluster is one job, whose name begins with `rondel`.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: rondel
    static_configs:
      - targets: ["127.0.0.1:18001", "127.0.0.1:18011", "127.0.0.1:18021"]
