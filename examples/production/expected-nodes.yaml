# Lets the rules in alerts.yaml report nodes that Prometheus has never seen.
groups:
  - name: rollcall-nodes
    rules:
      - record: rollcall:expected_nodes
        expr: vector(3)
        labels: { job: rollcall }
