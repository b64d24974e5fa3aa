// Prints what mysql2 returns with native prepared statements. See compare_test.go.
'use strict';

const crypto = require('node:crypto');
const fs = require('node:fs');
const mysql = require('mysql2/promise');

const MODES = { prepared: {}, strings: {}, compressed: { compress: true } };

async function run(mode, db) {
  async function report(name, step) {
    let result;
    try {
      result = JSON.stringify(await step());
    } catch (e) {
      if (!e.sqlState) throw e;
      console.error(`${mode}: ${name}: ${e.message}`);
      result = `error ${e.errno} ${e.sqlState}`;
    }
    console.log(`${mode}\t${name}\t${result}`);
  }

  function bound(value) {
    if (value === 'NULL') return null;
    const isNumber = /^(0|[1-9]\d{0,14})(\.\d+)?$/.test(value);
    return isNumber && mode !== 'strings' ? Number(value) : value;
  }

  async function execute(sql, ...values) {
    const call = { BEGIN: 'beginTransaction', COMMIT: 'commit', ROLLBACK: 'rollback' }[sql];
    if (call) {
      await db[call]();
      return 'ok';
    }
    const [result] = await db.execute(sql, values.map(bound));
    return Array.isArray(result) ? result : [result.affectedRows, result.changedRows];
  }

  for (const line of fs.readFileSync('testdata/scenario.txt', 'utf8').split('\n')) {
    if (line === '' || line.startsWith('#')) continue;
    await report(line, () => execute(...line.replace(/^! /, '').split(' | ')));
  }

  await execute('DELETE FROM event');
  await report('generated key', async () => {
    const [{ insertId }] = await db.execute('INSERT INTO event (n) VALUES (?), (?)', [1, 2]);
    return execute('SELECT n FROM event WHERE id >= ? ORDER BY id', String(insertId));
  });
  await report('batch', async () => {
    const rows = Array.from({ length: 298 }, (_, i) => [i + 3, i % 3 === 0 ? null : `event ${i}`]);
    const [{ affectedRows, info }] = await db.query('INSERT INTO event (n, body) VALUES ?', [rows]);
    return [affectedRows, info];
  });
  await report('dates, booleans and buffers', async () => {
    const values = [new Date('2025-01-02T03:04:05.678Z'), true, Buffer.from('b'), 'a'];
    await db.execute('UPDATE product SET added = ?, serial = ? WHERE code IN (?, ?)', values);
    return execute('SELECT id, added, serial FROM product ORDER BY id');
  });
  await report('large parameter', () => execute('UPDATE event SET body = ? WHERE n < 5', "日本 '\\".repeat(20000)));
  await report('streamed result', async () => {
    const hash = crypto.createHash('sha256');
    const query = db.connection.execute('SELECT n, body FROM event WHERE n > ? ORDER BY n', [0]);
    for await (const row of query.stream({ highWaterMark: 5 })) hash.update(JSON.stringify(row));
    return hash.digest('hex');
  });
  await report('nested tables of a join', async () => {
    const sql = 'SELECT * FROM sale s JOIN product p ON p.id = s.product_id WHERE s.id > ? ORDER BY s.id';
    const [rows, fields] = await db.execute({ sql, nestTables: true }, [0]);
    return [rows, fields.map((f) => [f.schema, f.orgTable, f.orgName, f.columnType, f.decimals])];
  });
  await report('change of user', async () => {
    await db.query('SET @kept = 1');
    await db.changeUser({ user: 'root', database: 'app' });
    return execute('SELECT @kept IS NULL AS forgotten, COUNT(*) AS n FROM event WHERE n > ?', '0');
  });
}

async function main() {
  for (const [mode, options] of Object.entries(MODES)) {
    const db = await mysql.createConnection({
      host: process.env.PELORUS_HOST, port: Number(process.env.PELORUS_PORT), user: 'root', database: 'app',
      supportBigNumbers: true, dateStrings: true, timezone: 'Z', ...options,
    });
    await run(mode, db);
    await db.end();
  }
}

main().catch((e) => {
  console.error(e);
  process.exit(1);
});
