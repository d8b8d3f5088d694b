rule_files: [applications.yaml]
tests:
  - interval: 1m
    input_series:
      - series: plumeria_client_hold_duration_seconds_count{job="shop",plumeria_prefix="orders/",plumeria_outcome="released"}
        values: 0+10x60
      - series: plumeria_client_hold_duration_seconds_count{job="shop",plumeria_prefix="orders/",plumeria_outcome="lost"}
        values: _x20 1x19 2x20
    promql_expr_test:
      - {expr: count(ALERTS), eval_time: 19m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="PlumeriaLockLost"})', eval_time: 22m, exp_samples: [{value: 1}]}
      - {expr: count(ALERTS), eval_time: 35m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="PlumeriaLockLost"})', eval_time: 42m, exp_samples: [{value: 1}]}
      - {expr: count(ALERTS), eval_time: 55m, exp_samples: []}
