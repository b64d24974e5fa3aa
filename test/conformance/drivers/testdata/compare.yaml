keyspaces:
  - name: app
    shards: ["-80", "80-"]
    replicas: 0
