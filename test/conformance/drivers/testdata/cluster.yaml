# app is sharded and has the tables of the checks; copy is sharded by the same vschema and empty; ids gives out ids.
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
