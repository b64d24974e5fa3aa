# The sample shop. Orders and items are stored on their customer's shard. Every shard has a copy of
# the products. To reshard the running cluster, change "shards" and run "pelorus apply".
gateways: 1
controls: 1
cells: [zone1]
keyspaces:
  - name: shop
    shards: 2
    replicas: 2
    schema: shop.sql
