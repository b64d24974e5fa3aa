<?php
// Usage: wordpress.php install|network|populate|serve|upgrade|use
require __DIR__ . '/common.php';

define('ABSPATH', getenv('APP_DIR') . '/');
define('WP_CONTENT_DIR', getenv('WORK_DIR'));
define('DB_HOST', getenv('DB_ADDR'));
foreach (['DB_NAME', 'DB_USER', 'DB_PASSWORD'] as $name) {
	define($name, getenv($name));
}
define('PHASE', $argv[1]);
if (PHASE === 'install') {
	define('WP_INSTALLING', true);
} elseif (PHASE === 'network') {
	define('WP_INSTALLING_NETWORK', true);
} else {
	define('MULTISITE', true);
	define('SUBDOMAIN_INSTALL', false);
	define('DOMAIN_CURRENT_SITE', 'blog.test');
	define('PATH_CURRENT_SITE', '/');
}
const DB_CHARSET = 'utf8mb4', DB_COLLATE = '';
const WP_SITEURL = 'http://blog.test', DISABLE_WP_CRON = true, WP_DISABLE_FATAL_ERROR_HANDLER = true;
$_SERVER += ['HTTP_HOST' => 'blog.test', 'SERVER_NAME' => 'blog.test', 'REQUEST_URI' => '/', 'REMOTE_ADDR' => '::1'];
$table_prefix = 'wp_';
function wp_mail() { return true; }
require ABSPATH . 'wp-settings.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
require_once ABSPATH . 'wp-admin/includes/ms.php';
add_filter('pre_http_request', fn() => new WP_Error('offline'));

// WordPress continues after SQL errors. It looks for tables before it creates them, and must miss
// the same ones as on a single server.
register_shutdown_function(function () {
	foreach ($GLOBALS['EZSQL_ERROR'] ?? [] as ['query' => $query, 'error_str' => $error]) {
		if (PHASE === 'serve' || !str_contains($error, "doesn't exist")) {
			fwrite(STDERR, "$query: $error\n");
			exit(1);
		}
		show('missing table', substr($query, 0, 40));
	}
});

// backdate gives the sample content of a new site fixed dates.
function backdate() {
	global $wpdb;
	foreach ([1, 2, 3] as $id) {
		$wpdb->update($wpdb->posts, ['post_date' => "2019-01-0$id"], ['ID' => $id]);
	}
	$wpdb->query("UPDATE $wpdb->comments SET comment_date = '2019-01-01', comment_date_gmt = '2019-01-01'");
}

function add_site(string $name) {
	show('site', $site = wpmu_create_blog('blog.test', "/$name/", ucfirst($name), 2, ['public' => 1]));
	switch_to_blog($site);
	backdate();
	show('post', wp_insert_post(['post_title' => "About $name", 'post_date' => '2020-01-01', 'post_author' => 2,
		'post_status' => 'publish', 'tags_input' => [$name], 'meta_input' => ['price' => $site]], true));
	restore_current_blog();
}

// visit publishes a post with a comment, and reads them back with their predecessors.
function visit(int $n) {
	global $wpdb;
	$wpdb->close();
	$wpdb->db_connect();
	wp_cache_flush();
	$date = gmdate('Y-m-d H:i:s', 1500000000 + $n);
	$id = wp_insert_post(['post_title' => "Visit $n", 'post_date' => $date, 'post_status' => 'publish',
		'post_author' => 2, 'meta_input' => ['visit' => $n]], true);
	wp_insert_comment(['comment_post_ID' => $id, 'comment_content' => "Seen $n", 'comment_date' => $date,
		'comment_meta' => ['visit' => $n]]);
	update_user_meta(2, 'last_visit', $n);
	wp_cache_flush();
	$q = new WP_Query('meta_key=visit&posts_per_page=2');
	return [$q->found_posts, get_user_meta(2, 'last_visit'), array_map(fn($post) => [
		$post->post_title, $post->visit, wp_list_pluck(get_comments("post_id=$post->ID"), 'comment_content'),
	], $q->posts)];
}

// upgrade changes the schema as plugins and new releases do, and adds and deletes sites.
function upgrade() {
	global $wpdb;
	$plugin = "CREATE TABLE {$wpdb->prefix}ratings (
		id bigint(20) unsigned NOT NULL auto_increment,
		post_id bigint(20) unsigned NOT NULL,
		%s,
		PRIMARY KEY  (id),
		KEY post_id (post_id)
	) {$wpdb->get_charset_collate()}";
	show('plugin', dbDelta(sprintf($plugin, 'stars tinyint(4) NOT NULL')));
	$wpdb->query("INSERT INTO {$wpdb->prefix}ratings (post_id, stars)
		SELECT ID, comment_count FROM $wpdb->posts WHERE ID < 30 ORDER BY ID");
	show('plugin 2', dbDelta(sprintf($plugin, "stars int(11) NOT NULL,\nnote varchar(20) DEFAULT 'none'")));

	// dbDelta must find and repair these differences of an earlier release in sharded tables.
	$wpdb->query("ALTER TABLE $wpdb->posts DROP INDEX type_status_date, DROP post_content_filtered");
	$wpdb->query("ALTER TABLE $wpdb->comments MODIFY comment_agent varchar(100) NOT NULL DEFAULT '',
		ALTER comment_type SET DEFAULT ''");
	$wpdb->query("ALTER TABLE $wpdb->users MODIFY user_url varchar(60) NOT NULL DEFAULT ''");
	show('core', dbDelta('all'));
	update_option('db_version', 49752); // WordPress 5.7
	wp_upgrade();

	add_site('third');
	add_site('fourth');
	show('delete site', wp_delete_site(3)->path);
}

function read_network() {
	show('blogs of ann', wp_list_pluck(get_blogs_of_user(2), 'blogname'));
	foreach (get_sites() as $site) {
		switch_to_blog($site->id);
		show("site $site->path", [wp_list_pluck(get_posts(), 'post_title'), get_users('fields=ID'), count_users()]);
		restore_current_blog();
	}
}

function write_content() {
	foreach (['ann' => 'editor', 'bob' => 'author', 'cy' => 'author', 'di' => 'subscriber'] as $name => $role) {
		show('user', $users[] = wp_insert_user(
			['user_login' => $name, 'user_pass' => 'secret', 'user_email' => "$name@blog.test", 'role' => $role]));
	}
	foreach (['News', 'Local', 'Sport', 'Café'] as $i => $name) {
		$categories[] = wp_insert_term($name, 'category', ['parent' => $i == 1 ? $categories[0] : 0])['term_id'];
		add_term_meta($categories[$i], 'rank', 9 - $i);
	}
	$words = ['apple', 'Banana', 'chérry', 'date 🌴', "elder's"];
	for ($i = 0; $i < 24; $i++) {
		$date = gmdate('Y-m-d H:i:s', 1600000000 + ($i * 7 % 24) * 900000);
		show('post', $id = wp_insert_post([
			'post_title' => $words[$i % 5] . " $i", 'post_name' => $words[$i % 5], 'post_date' => $date,
			'post_content' => 'About ' . $words[$i % 3], 'post_author' => $users[$i % 3],
			'post_status' => [5 => 'draft', 9 => 'private'][$i % 11] ?? 'publish',
			'post_type' => $i % 8 == 7 ? 'page' : 'post', 'post_category' => [$categories[$i % 4]],
			'tags_input' => ['t' . $i % 3, 'u' . $i % 4],
			'meta_input' => ['price' => $i * 37 % 101] + ($i % 2 ? ['color' => $words[$i % 3]] : []),
		], true));
		for ($j = 0, $parent = 0; $j < $i % 4; $j++) {
			show('comment', $parent = wp_insert_comment([
				'comment_post_ID' => $id, 'comment_content' => "On $words[$j]", 'comment_parent' => $parent,
				'comment_date' => gmdate('Y-m-d H:i:s', strtotime($date) + $j), 'user_id' => $users[$j],
				'comment_approved' => $i % 5 ? 1 : 0, 'comment_meta' => ['stars' => $i % 5],
			]));
		}
	}
	show('attachment', wp_insert_attachment(
		['post_title' => 'Photo', 'post_mime_type' => 'image/png', 'post_date' => '2019-02-01'], 'photo.png', 6));
	show('link', wp_insert_link(['link_name' => 'Example', 'link_url' => 'http://example.org']));
	stick_post(8);
}

function read_content() {
	wp_cache_flush();
	$price = ['key' => 'price', 'value' => [20, 70], 'compare' => 'BETWEEN', 'type' => 'NUMERIC'];
	foreach ([
		'', 'paged=2', 'paged=9', 's=cherry', 's=about+apple', 's=about+-banana', 'name=apple-2', 'author_name=bob',
		'year=2021', 'category_name=news', 'cat=-2', 'tag=t0,u1', 'tag=t1%2Bu2', 'orderby=title&order=ASC',
		'orderby=comment_count+ID', 'post_type=any&post_status=any&offset=3', 'meta_key=price&orderby=meta_value_num',
		'meta_key=price&orderby=meta_value', 'post_type=attachment&post_status=inherit&post_mime_type=image',
		['post__in' => [12, 5, 20, 7], 'orderby' => 'post__in'], ['category__and' => [2, 3]],
		['meta_query' => [$price, ['key' => 'color', 'value' => 'an', 'compare' => 'LIKE']]],
		['meta_query' => ['relation' => 'OR', $price, ['key' => 'color', 'compare' => 'NOT EXISTS']], 'tag' => 't1'],
		['tax_query' => [['taxonomy' => 'post_tag', 'operator' => 'EXISTS']], 'date_query' => ['after' => '2020-12-01']],
	] as $args) {
		$q = new WP_Query($args ?: 'post_type=post');
		show('posts ' . json_encode($args), [$q->found_posts, wp_list_pluck($q->posts, 'post_title', 'ID')]);
	}
	show('random', count(get_posts('orderby=rand')));
	foreach (['status=hold', 'number=5&offset=2', 'search=banana', 'post_author=3', 'post_status=publish&count=1',
		'meta_key=stars&meta_value=2', 'post_id=7&hierarchical=threaded'] as $args) {
		show("comments $args", get_comments("$args&fields=ids"));
	}
	foreach (['role=author', 'search=*b*', 'orderby=post_count+ID', 'has_published_posts=post'] as $args) {
		show("users $args", get_users("$args&fields=ID"));
	}
	foreach (['hide_empty=0', 'pad_counts=1', 'meta_key=rank&orderby=meta_value_num', 'search=cafe'] as $args) {
		show("terms $args", wp_list_pluck(get_terms("taxonomy=category&$args"), 'count', 'name'));
	}
	show('counts', [wp_count_posts(), wp_count_comments(), wp_count_attachments(), count_users(),
		unordered(count_many_users_posts([2, 3, 4])), get_meta_keys()]);
	foreach (['monthly', 'yearly', 'daily', 'alpha'] as $type) {
		show("archive $type", wp_get_archives("type=$type&echo=0&show_post_count=1"));
	}
	$GLOBALS['post'] = get_post(12);
	$GLOBALS['posts'] = [$GLOBALS['post']];
	$GLOBALS['m'] = '202012';
	show('neighbors', [get_next_post()->ID ?? 0, get_previous_post(true)->ID ?? 0]);
	show('widgets', [get_calendar(true, false), wp_list_pages('echo=0'), wp_list_authors('echo=0&optioncount=1'),
		wp_list_categories('echo=0&show_count=1'), wp_list_pluck(get_bookmarks(), 'link_name')]);
	show('login', wp_authenticate('ann', 'secret')->ID);
	foreach (['posts', 'pages', 'comments', 'categories', 'tags', 'users', 'media', 'search'] as $route) {
		$response = rest_do_request("/wp/v2/$route");
		show("REST $route", [$response->get_headers()['X-WP-Total'], array_column($response->get_data(), 'id')]);
	}
}

function change_content() {
	show('edit', [wp_update_post(['ID' => 5, 'post_content' => 'Edited', 'tags_input' => ['new']]),
		count(wp_get_post_revisions(5)), update_post_meta(5, 'price', 500), update_post_meta(5, 'price', 500)]);
	foreach ([3, 4, 5, 6] as $id) { // changes a sharding key
		show('move comment', wp_update_comment(['comment_ID' => $id, 'comment_post_ID' => 8 + $id]));
	}
	show('moderate', [wp_spam_comment(8), wp_delete_comment(9, true), wp_set_comment_status(14, 'approve')]);
	show('trash', [wp_trash_post(18)->ID, wp_untrash_post(18)->ID, wp_trash_post(22)->ID]);
	show('delete', [wp_delete_post(6, true)->ID, wp_delete_post(27, true)->ID, wp_delete_term(4, 'category'),
		wp_delete_user(4, 2), wpmu_delete_user(5), delete_metadata('post', 0, 'color', 'apple', true)]);
	show('options', [add_option('test', 1), add_option('test', 2), update_option('test', 3)]);
	require_once ABSPATH . 'wp-admin/includes/class-wp-upgrader.php';
	show('lock', [WP_Upgrader::create_lock('a'), WP_Upgrader::create_lock('a'), WP_Upgrader::release_lock('a')]);
	foreach (range(1, 6) as $i) {
		set_transient("test$i", $i, $i % 3 ? -100 : 10000);
	}
	delete_expired_transients(true);
	wp_delete_auto_drafts();
	wp_scheduled_delete();
	show('schema upgrade', dbDelta('all'));
}

if (PHASE === 'install') {
	show('install', wp_install('Blog', 'admin', 'admin@blog.test', false, '', 'secret')['user_id']);
	backdate();
	exit;
}
wp_set_current_user(1);
switch (PHASE) {
case 'network':
	foreach ($wpdb->tables('ms_global') as $table => $prefixed) {
		$wpdb->$table = $prefixed;
	}
	install_network();
	show('network', populate_network(1, 'blog.test', 'admin@blog.test', 'Blogs'));
	break;
case 'populate':
	write_content();
	add_site('second');
	read_content();
	break;
case 'serve':
	serve('visit');
	break;
case 'upgrade':
	upgrade();
	break;
case 'use':
	read_content();
	change_content();
	read_content();
	read_network();
	$options = "option_name NOT REGEXP 'cron|timeout|lifespan|_key$|_salt$'";
	show_tables('/_date|_modified|user_pass|registered|last_updated/', [
		'wp_options' => $options, 'wp_2_options' => $options, 'wp_4_options' => $options,
		'wp_sitemeta' => "meta_key NOT REGEXP 'transient|_key$|_salt$'",
		'wp_blogmeta' => "meta_key <> 'db_last_updated'",
		'wp_postmeta' => "meta_key NOT LIKE '%time'", 'wp_commentmeta' => "meta_key NOT LIKE '%time'",
	]);
}
