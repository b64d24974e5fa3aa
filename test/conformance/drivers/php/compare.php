<?php
// Prints what PDO returns with native prepared statements. See compare_test.go.

function report(string $mode, string $name, callable $step): void
{
    try {
        $result = json_encode($step(), JSON_UNESCAPED_UNICODE | JSON_PRESERVE_ZERO_FRACTION | JSON_THROW_ON_ERROR);
    } catch (PDOException $e) {
        fwrite(STDERR, "$mode: $name: {$e->getMessage()}\n");
        $result = "error {$e->errorInfo[1]} {$e->errorInfo[0]}";
    }
    echo "$mode\t$name\t$result\n";
}

// PDO has no type for decimals, so they are strings in every mode.
function execute(PDO $db, string $mode, string $sql, string ...$values): mixed
{
    switch ($sql) {
        case 'BEGIN':
            return $db->beginTransaction();
        case 'COMMIT':
            return $db->commit();
        case 'ROLLBACK':
            return $db->rollBack();
    }
    $s = $db->prepare($sql);
    foreach ($values as $i => $value) {
        if ($value === 'NULL') {
            $s->bindValue($i + 1, null, PDO::PARAM_NULL);
        } elseif ($mode !== 'strings' && preg_match('/^(0|[1-9]\d*)$/', $value)) {
            $s->bindValue($i + 1, (int) $value, PDO::PARAM_INT);
        } else {
            $s->bindValue($i + 1, $value);
        }
    }
    $s->execute();
    return $s->columnCount() > 0 ? $s->fetchAll(PDO::FETCH_ASSOC) : $s->rowCount();
}

$modes = [
    'prepared' => [],
    'strings' => [],
    'compressed' => [PDO::MYSQL_ATTR_COMPRESS => true, PDO::MYSQL_ATTR_FOUND_ROWS => true],
];
$dsn = sprintf('mysql:host=%s;port=%s;dbname=app;charset=utf8mb4', getenv('PELORUS_HOST'), getenv('PELORUS_PORT'));
foreach ($modes as $mode => $options) {
    $db = new PDO($dsn, 'root', '', $options + [PDO::ATTR_EMULATE_PREPARES => false]);
    $execute = fn (string ...$parts) => execute($db, $mode, ...$parts);

    foreach (file('testdata/scenario.txt', FILE_IGNORE_NEW_LINES | FILE_SKIP_EMPTY_LINES) as $line) {
        if ($line[0] !== '#') {
            report($mode, $line, fn () => $execute(...explode(' | ', ltrim($line, '! '))));
        }
    }

    $execute('DELETE FROM event');
    report($mode, 'generated key', function () use ($db, $execute) {
        $execute('INSERT INTO event (n) VALUES (?), (?)', '1', '2');
        return $execute('SELECT n FROM event WHERE id >= ? ORDER BY id', $db->lastInsertId());
    });
    report($mode, 'one statement many times', function () use ($db) {
        $db->beginTransaction();
        $s = $db->prepare('INSERT INTO event (n, body) VALUES (:n, :body)');
        foreach (range(3, 300) as $n) {
            $s->execute(['n' => $n, 'body' => $n % 3 === 0 ? null : "event $n"]);
        }
        return [$db->inTransaction(), $db->commit(), $db->inTransaction()];
    });
    report($mode, 'streamed parameter', function () use ($db) {
        $stream = fopen('php://memory', 'r+');
        fwrite($stream, str_repeat("日本 '\\", 20000));
        rewind($stream);
        $s = $db->prepare('UPDATE event SET body = ? WHERE n IN (1, 2, 3, 4)');
        $s->bindParam(1, $stream, PDO::PARAM_LOB);
        $s->execute();
        return $s->rowCount();
    });

    $db->setAttribute(PDO::MYSQL_ATTR_USE_BUFFERED_QUERY, false);
    report($mode, 'streamed result', fn () => md5(serialize($execute('SELECT n, body FROM event ORDER BY n'))));
    report($mode, 'abandoned result', function () use ($db, $execute) {
        $s = $db->query('SELECT n, body FROM event');
        $s->fetch();
        $s->closeCursor();
        return $execute('SELECT COUNT(*) AS n FROM event');
    });
    $db->setAttribute(PDO::MYSQL_ATTR_USE_BUFFERED_QUERY, true);

    report($mode, 'description of a join', function () use ($db) {
        $s = $db->query('SELECT s.id, p.code, p.price FROM sale s JOIN product p ON p.id = s.product_id');
        $fields = array_flip(['table', 'name', 'native_type', 'len', 'precision']);
        return array_map(fn ($i) => array_intersect_key($s->getColumnMeta($i), $fields), [0, 1, 2]);
    });
    report($mode, 'columns', fn () => $execute(
        'SELECT column_name AS name, column_type AS type, column_key AS `key`, extra AS extra ' .
        'FROM information_schema.columns WHERE table_schema = ? AND table_name = ? ORDER BY ordinal_position',
        'app', 'event'));
    report($mode, 'SHOW COLUMNS', fn () => $execute('SHOW COLUMNS FROM product'));
}
