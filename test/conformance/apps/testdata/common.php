<?php
// Each script gets its application's directory in APP_DIR, an empty directory in WORK_DIR, and its
// database in DB_ADDR (HOST:PORT), DB_NAME, DB_USER and DB_PASSWORD. Its output must not depend on
// those, on the clock, or on a row order that SQL leaves open.

function show(string $label, $value) {
	echo $label, ': ', json_encode($value, JSON_UNESCAPED_UNICODE | JSON_INVALID_UTF8_SUBSTITUTE), "\n";
}

// unordered sorts nested lists and maps.
function unordered($value) {
	if (!is_array($value)) {
		return $value;
	}
	$value = array_map('unordered', $value);
	if (array_is_list($value)) {
		usort($value, fn($a, $b) => strcmp(serialize($a), serialize($b)));
	} else {
		ksort($value, SORT_STRING);
	}
	return $value;
}

// serve answers each request number on standard input with one line: the result of $handle.
function serve(callable $handle) {
	while (($line = fgets(STDIN)) !== false) {
		show('request ' . (int)$line, $handle((int)$line));
	}
}

// show_tables prints the columns, indexes and rows of all tables. It leaves out the values whose
// "table.column" matches $volatile. $where maps tables to row filters.
function show_tables(string $volatile, array $where) {
	$db = new mysqli(getenv('DB_ADDR'), getenv('DB_USER'), getenv('DB_PASSWORD'), getenv('DB_NAME'));
	$db->set_charset('utf8mb4');
	foreach ($db->query('SHOW TABLES')->fetch_all() as [$table]) {
		foreach ($db->query("SHOW FULL COLUMNS FROM `$table`") as $column) {
			show("column of $table", array_diff_key($column, ['Privileges' => 0]));
		}
		$indexes = $db->query("SHOW INDEX FROM `$table`")->fetch_all(MYSQLI_ASSOC);
		foreach (unordered(array_map(fn($row) => array_diff_key($row, ['Cardinality' => 0]), $indexes)) as $row) {
			show("index of $table", $row);
		}
		$stable = fn($row) => array_filter($row, fn($c) => !preg_match($volatile, "$table.$c"), ARRAY_FILTER_USE_KEY);
		$rows = $db->query("SELECT * FROM `$table` WHERE " . ($where[$table] ?? 'TRUE'))->fetch_all(MYSQLI_ASSOC);
		foreach (unordered(array_map($stable, $rows)) as $row) {
			show($table, $row);
		}
	}
}
