# ids holds the sequences. app holds the test tables. copy is an empty target for restoring dumps.
keyspaces:
  - name: ids
    shards: ["-"]
    replicas: 0
    schema: ids.sql
    vschema: ids.json
  - name: app
    shards: ["-80", "80-"]
    replicas: 0
    schema: app.sql
    vschema: app.json
  - name: copy
    shards: ["-80", "80-"]
    replicas: 0
    vschema: app.json
