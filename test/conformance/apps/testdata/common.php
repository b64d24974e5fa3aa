<?php
// Each script gets its application's directory in APP_DIR, an empty directory in WORK_DIR, and the
// HOST:PORT of a database named "app" in DB_ADDR. Its output must not depend on the clock, or on a
// row order that SQL leaves open.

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

// show_tables prints all rows, without the columns whose "table.column" matches $volatile. $where
// maps tables to row filters.
function show_tables(string $volatile, array $where) {
	$db = new mysqli(getenv('DB_ADDR'), 'root', '', 'app');
	$db->set_charset('utf8mb4');
	foreach ($db->query('SHOW TABLES')->fetch_all() as [$table]) {
		$stable = fn($row) => array_filter($row, fn($c) => !preg_match($volatile, "$table.$c"), ARRAY_FILTER_USE_KEY);
		$rows = $db->query("SELECT * FROM `$table` WHERE " . ($where[$table] ?? 'TRUE'))->fetch_all(MYSQLI_ASSOC);
		foreach (unordered(array_map($stable, $rows)) as $row) {
			show($table, $row);
		}
	}
}
