-- Some foreign keys stay on the servers, such as that from lines to orders. Others span shards.
ALTER TABLE shop_order SHARD BY (id);
ALTER TABLE shop_line SHARD BY (order_id);
ALTER TABLE auth_user SHARD BY (id);
ALTER TABLE shop_customer SHARD BY (user_id);
ALTER TABLE shop_product SHARD BY (id);
ALTER TABLE shop_product_tags SHARD BY (product_id);
ALTER TABLE shop_comment SHARD BY (id);
ALTER TABLE shop_tag SHARD BY REFERENCE;
ALTER TABLE django_session SHARD BY (session_key);
