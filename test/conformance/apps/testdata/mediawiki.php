<?php
// Usage: mediawiki.php install|populate|serve|upgrade|use
require __DIR__ . '/common.php';

use MediaWiki\MediaWikiServices;
use Wikimedia\Rdbms\DBQueryError;

define('PHASE', $argv[1]);
putenv('MW_CONFIG_FILE=' . getenv('WORK_DIR') . '/LocalSettings.php');

// maintain runs one of MediaWiki's maintenance scripts.
function maintain(string $script, string ...$args) {
	$command = [PHP_BINARY, getenv('APP_DIR') . "/maintenance/$script.php", ...$args];
	exec(implode(' ', array_map('escapeshellarg', $command)) . ' 2>&1', $output, $status);
	if ($status !== 0) {
		throw new Exception("$script failed: " . implode("\n", array_slice($output, -45)));
	}
	return $output;
}

if (PHASE === 'install') {
	maintain('install', '--dbserver', getenv('DB_ADDR'), '--dbname', getenv('DB_NAME'), '--dbuser', getenv('DB_USER'),
		'--dbpass', getenv('DB_PASSWORD'), '--confpath', getenv('WORK_DIR'),
		'--server=http://wiki.test', '--pass=a-long-secret', '--skins=Vector', 'Wiki', 'Admin');
	file_put_contents(getenv('MW_CONFIG_FILE'), <<<'END'
		$wgCacheDirectory = $wgUploadDirectory = __DIR__;
		$wgDBerrorLog = __DIR__ . '/errors.log';
		$wgDebugLogGroups = ['exception' => $wgDBerrorLog];
		$wgMainCacheType = CACHE_NONE;
		$wgEnableEmail = false;
		$wgShowExceptionDetails = $wgWatchlistExpiry = $wgGroupPermissions['sysop']['deleterevision'] = true;
		$wgRateLimits = [];
		$wgRCMaxAge = 50 * 365 * 86400;
		$wgJobTypeConf['default']['order'] = 'fifo';
		END, FILE_APPEND);
	exit;
}

if (PHASE === 'upgrade') {
	file_put_contents(getenv('MW_CONFIG_FILE'), "\nwfLoadExtensions(['AbuseFilter', 'OATHAuth']);", FILE_APPEND);
	show('update', array_values(preg_grep('/^(Adding|Creating) /', maintain('update', '--quick'))));
	exit;
}

require getenv('APP_DIR') . '/maintenance/Maintenance.php';

class Workload extends Maintenance {
	private int $clock = 2100000000; // later than the installation

	private function context(string $query, string $user): RequestContext {
		MWTimestamp::setFakeTime($this->clock += 60);
		MediaWikiServices::getInstance()->getMainWANObjectCache()->clearProcessCache();
		$context = RequestContext::getMain();
		$context->setRequest($request = new FauxRequest(wfCgiToArray($query), true));
		$context->setUser(User::newFromName($user, false));
		$context->setOutput(new OutputPage($context));
		$context->setTitle(Title::newMainPage());
		$request->setVal('token', $context->getUser()->getEditToken(
			in_array($request->getVal('action'), ['watch', 'rollback', 'userrights']) ? $request->getVal('action') : '',
			$request));
		return $context;
	}

	// api runs a request in a transaction, as a web server would.
	private function api(string $query, string $user = 'Admin') {
		$api = new ApiMain($this->context($query, $user), true);
		$databases = MediaWikiServices::getInstance()->getDBLoadBalancerFactory();
		$databases->beginPrimaryChanges(__METHOD__);
		$api->execute();
		$databases->commitPrimaryChanges(__METHOD__);
		DeferredUpdates::doUpdates();
		$result = $api->getResult()->getResultData(null, ['Strip' => 'all']);
		unset($result['warnings']);
		if (isset($result['query']['pages'])) {
			$result['query']['pages'] = unordered($result['query']['pages']);
		}
		show($query, $result);
	}

	private function special(string $name, string $query = '') {
		$context = $this->context($query, 'Admin');
		MediaWikiServices::getInstance()->getSpecialPageFactory()
			->executePath(Title::newFromText("Special:$name"), $context);
		preg_match_all('/ title="([^"]*)"/', $context->getOutput()->getHTML(), $links);
		show("Special:$name", unordered($links[1]));
	}

	private function populate() {
		foreach (['Ann', 'Bob'] as $name) {
			show('user', User::createNew($name)->getId());
		}
		$this->api('action=edit&title=Template:Box&text=[[Page 1]] [[Category:Boxed]]');
		for ($i = 0; $i < 16; $i++) {
			$text = sprintf('Text about %s. [[Page %d]] [[Missing %d]] [[Category:Group %d]] [[File:F%d.png]] ' .
				'[http://example.org/%d] [[wikipedia:Café]] %s', ['apples', 'bananas', 'cherries'][$i % 3],
				$i * 3 % 10, $i % 4, $i % 3, $i % 2, $i, $i % 2 ? '{{Box}}' : '__NOTOC__');
			$this->api('action=edit&title=Page ' . $i % 10 . "&summary=Edit $i&text=$text",
				['Ann', 'Bob', '127.0.0.1'][$i % 3]);
		}
		$this->api('action=edit&title=Busy&text=New');
		// An earlier release lacked these indexes. update.php adds them when the tables are sharded.
		$this->getDB(DB_PRIMARY)->query('ALTER TABLE logging DROP INDEX log_type_action');
		$this->getDB(DB_PRIMARY)->query('ALTER TABLE recentchanges DROP INDEX rc_this_oldid');
	}

	// visit edits a page and reads it back. A cutover may end the edit with a deadlock error, and the
	// visitor then submits it again. MediaWiki does not repeat a deferred update, so the edit has
	// only those that the next edit makes good.
	private function visit(int $n) {
		MWTimestamp::setFakeTime($this->clock + 60 * $n);
		$services = MediaWikiServices::getInstance();
		$databases = $services->getDBLoadBalancerFactory();
		$page = $services->getWikiPageFactory()->newFromTitle(Title::newFromText('Busy'));
		for ($attempt = 1; ; $attempt++) {
			try {
				$page->clear();
				$databases->beginPrimaryChanges(__METHOD__);
				$page->newPageUpdater(User::newFromName('192.0.2.1', false))
					->setContent('main', new WikitextContent("Visit $n. [[Missing " . $n % 3 . ']] {{Box}}'))
					->saveRevision(CommentStoreComment::newUnsavedComment("Visit $n"), EDIT_SUPPRESS_RC);
				$databases->commitPrimaryChanges(__METHOD__);
				break;
			} catch (DBQueryError $e) {
				if ($e->errno !== 1213 || $attempt === 5) {
					throw $e;
				}
				$databases->rollbackPrimaryChanges(__METHOD__);
				DeferredUpdates::clearPendingUpdates();
			}
		}
		DeferredUpdates::doUpdates();
		$revisions = $services->getRevisionStore();
		$last = $revisions->getRevisionByPageId($page->getId(), 0, $revisions::READ_LATEST);
		return [$last->getContent('main')->getText(), $revisions->getPreviousRevision($last)->getComment()->text,
			$revisions->countRevisionsByPageId($this->getDB(DB_PRIMARY), $page->getId())];
	}

	private function change() {
		foreach ([
			'watch&titles=Page 1', 'watch&titles=Page 2',
			'watch&titles=Page 4&expiry=1 month', 'edit&title=Talk:Page 2&text=Hello',
			'edit&title=User talk:Ann&text=Hello', 'edit&title=Alias&text=#REDIRECT [[Page 2]]',
			'move&from=Page 2&to=Moved&movetalk=1', 'move&from=Page 3&to=Away', 'move&from=Away&to=Page 3',
			'rollback&title=Page 0&user=Bob', 'protect&title=Page 5&protections=edit%3Dsysop&cascade=1',
			'protect&title=Missing 1&protections=create%3Dsysop', 'delete&title=Page 4', 'undelete&title=Page 4',
			'delete&title=Page 7', 'revisiondelete&type=revision&ids=4&hide=comment', 'block&user=Bob',
			'block&user=10.0.0.0/24', 'unblock&user=Bob', 'userrights&user=Ann&add=sysop', 'options&change=rclimit%3D100',
			'managetags&operation=create&tag=checked', 'tag&revid=5|6&add=checked',
			'edit&title=Template:Box&text=[[Page 6]] [[Category:Framed]]', 'purge&titles=Page 8&forcelinkupdate=1',
		] as $action) {
			$this->api("action=$action");
		}
		MWTimestamp::setFakeTime($this->clock += 60);
		$jobs = MediaWikiServices::getInstance()->getJobRunner()->run([])['jobs'];
		show('job results', array_values(array_unique(array_column($jobs, 'status'))));
	}

	private function read() {
		foreach ([
			'allpages&aplimit=7', 'allpages&apprtype=edit', 'alllinks&alunique=1', 'allcategories&acprop=size',
			'allredirects', 'alltransclusions&atprop=ids', 'allusers&auprop=editcount|blockinfo', 'allrevisions',
			'alldeletedrevisions', 'backlinks&bltitle=Moved&blredirect=1', 'embeddedin&eititle=Template:Box',
			'categorymembers&cmtitle=Category:Framed', 'imageusage&iutitle=File:F1.png', 'exturlusage&euquery=example.org',
			'iwbacklinks', 'recentchanges&rcprop=title|ids|user|comment|sizes', 'logevents', 'usercontribs&ucuser=Ann|Bob',
			'usercontribs&uciprange=127.0.0.0/24', 'watchlist', 'watchlistraw', 'blocks', 'protectedtitles',
			'pageswithprop&pwppropname=notoc', 'tags&tgprop=hitcount', 'prefixsearch&pssearch=Pa',
			'abusefilters', 'abuselog',
		] as $list) {
			$this->api("action=query&list=$list");
		}
		$this->api('action=query&generator=allpages&gapprefix=P&prop=revisions|categories|templates|linkshere|' .
			'contributors&rvprop=ids|content|user|tags&rvslots=main&cllimit=max&lhlimit=max&pclimit=max');
		$this->api('action=query&titles=Page 0&prop=revisions&rvlimit=5');
		$this->api('action=parse&page=Page 1&disablelimitreport=1&prop=text');
		$this->api('action=compare&fromrev=3&torelative=next');
		foreach (['RecentChanges', 'RecentChangesLinked/Page 1', 'Watchlist', 'Contributions/Ann', 'Log', 'NewPages',
			'WhatLinksHere/Page 6', 'AllPages', 'Categories', 'ListUsers', 'ActiveUsers', 'BlockList', 'ProtectedPages',
			'DeletedContributions/Bob', 'Undelete/Page 7', 'ListFiles', 'Statistics', 'Tags', 'Random',
			'RandomInCategory/Framed', ...array_column(QueryPage::getPages(), 1)] as $name) {
			$this->special($name);
		}
		$this->special('Search', 'search=bananas&fulltext=1');
	}

	private function exercise() {
		// The count of edits is a deferred update that a cutover may have ended.
		maintain('initSiteStats', '--update');
		$this->change();
		$this->read();
		// A move copies watchlist rows in no particular order, so their IDs may differ.
		show_tables('/time|touched|random|_updated|user_(token|password|registration)|qcc_value|wl_id/',
			['objectcache' => 'FALSE', 'job' => 'FALSE']);
		foreach ([['update', '--quick'], ['updateSpecialPages'], ['refreshLinks'], ['rebuildtextindex'],
			['rebuildrecentchanges'], ['runJobs'], ['deleteOldRevisions', '--delete']] as $command) {
			maintain(...$command);
		}
		show('statistics', maintain('initSiteStats', '--update'));
		show('dump', preg_grep('/<timestamp>|<dbname>/', maintain('dumpBackup', '--full', '--quiet'), PREG_GREP_INVERT));
	}

	public function execute() {
		$this->clock += ['populate' => 0, 'serve' => 100000, 'use' => 1000000][PHASE];
		match (PHASE) {
			'populate' => $this->populate(),
			'serve' => serve(fn($n) => $this->visit($n)),
			'use' => $this->exercise(),
		};
		// MediaWiki only logs the errors of jobs, caches and deferred updates.
		if (file_exists($GLOBALS['wgDBerrorLog'])) {
			$log = file_get_contents($GLOBALS['wgDBerrorLog']);
			preg_match_all('/Error (\d+)/', $log, $errors);
			if (PHASE !== 'serve' || array_unique($errors[1]) !== ['1213']) {
				$this->fatalError($log);
			}
			unlink($GLOBALS['wgDBerrorLog']);
		}
	}
}

$maintClass = Workload::class;
require RUN_MAINTENANCE_IF_MAIN;
