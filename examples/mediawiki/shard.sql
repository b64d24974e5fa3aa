-- A page's revisions and outgoing links are on its shard.
ALTER TABLE page SHARD BY (page_id);
ALTER TABLE revision SHARD BY (rev_page);
ALTER TABLE pagelinks SHARD BY (pl_from);
ALTER TABLE templatelinks SHARD BY (tl_from);
ALTER TABLE categorylinks SHARD BY (cl_from);

-- These tables have no column for the page.
ALTER TABLE slots SHARD BY (slot_revision_id);
ALTER TABLE content SHARD BY (content_id);
ALTER TABLE text SHARD BY (old_id);
ALTER TABLE comment SHARD BY (comment_id);

ALTER TABLE logging SHARD BY (log_id);
ALTER TABLE recentchanges SHARD BY (rc_id);
