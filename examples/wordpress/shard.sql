-- A post's metadata, comments and term relationships are on its shard, so their joins run there.
ALTER TABLE wp_posts SHARD BY (ID);
ALTER TABLE wp_postmeta SHARD BY (post_id);
ALTER TABLE wp_comments SHARD BY (comment_post_ID);
ALTER TABLE wp_term_relationships SHARD BY (object_id);
ALTER TABLE wp_commentmeta SHARD BY (comment_id);

ALTER TABLE wp_users SHARD BY (ID);
ALTER TABLE wp_usermeta SHARD BY (user_id);
