package binlog

import "testing"

// TestFrameworkMigrations sends a large unsharded table the forms of ALTER TABLE that Rails, Django
// and Laravel generate. None may need consent to block writes.
func TestFrameworkMigrations(t *testing.T) {
	eachFlavorWithLog(t, func(*testing.T) options { return options{} }, func(l ddlLog) {
		l.exec("CREATE DATABASE solo", "CREATE TABLE solo.users (id BIGINT PRIMARY KEY)",
			"INSERT INTO solo.users VALUES (1)",
			"CREATE TABLE solo.drafts (id INT AUTO_INCREMENT PRIMARY KEY, user_id BIGINT, title VARCHAR(50), n INT)")
		l.fill("solo.drafts", largeRows/2, "#, 1, 't', 0")
		conn, err := l.db.Conn(l.t.Context())
		l.must(err)
		defer conn.Close()
		const alter = "ALTER TABLE `posts` "
		for _, sql := range []string{
			"USE solo",
			"ALTER TABLE drafts ADD slug VARCHAR(20), RENAME TO posts",
			alter + "ADD CONSTRAINT `fk_rails_1` FOREIGN KEY (`user_id`) REFERENCES `users` (`id`) ON DELETE CASCADE",
			alter + "ADD COLUMN `editor_id` bigint NULL , " +
				"ADD CONSTRAINT `editor_fk` FOREIGN KEY (`editor_id`) REFERENCES `users`(`id`)",
			alter + "ADD COLUMN `views` integer UNSIGNED DEFAULT 0 NOT NULL CHECK (`views` >= 0)",
			alter + "ALTER COLUMN `views` DROP DEFAULT",
			alter + "add `state` enum('new', 'old') not null default 'new' comment 'état' after `id`",
			alter + "add unique `posts_slug_unique`(`slug`)",
			alter + "RENAME COLUMN `user_id` TO `author_id`, RENAME INDEX `posts_slug_unique` TO `slug`",
			alter + "CHANGE `n` `score` bigint DEFAULT 0 NOT NULL, ADD INDEX `by_score` (`score`)",
			alter + "DROP FOREIGN KEY `editor_fk`, DROP COLUMN `editor_id`",
			alter + "add fulltext `posts_title_fulltext`(`title`)",
			alter + "add `deleted_at` timestamp null",
			"DROP INDEX `posts_title_fulltext` ON `posts`",
			"USE shop",
		} {
			if _, err := conn.ExecContext(l.t.Context(), sql); err != nil {
				l.t.Errorf("%s: %v", sql, err)
			}
		}
		l.refuses("", "ALTER TABLE solo.posts MODIFY score INT, RENAME TO solo.notes", "PLR2023", "of its own")
		l.awaitReplica("solo")
	})
}
