# The sample shop. Orders and items are stored on their customer's shard. Every shard has a copy of
# the products.
gateways: 1
controls: 1
cells: [zone1]
keyspaces:
  - name: shop
    shards: ["-80", "80-"]
    replicas: 2
    schema: shop.sql
