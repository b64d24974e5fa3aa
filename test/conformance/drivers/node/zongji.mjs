// Prints the changes that zongji reads from a gateway, one on each line. test/e2e/binlog runs it.
//
// Usage: node zongji.mjs ADDRESS USER PASSWORD gtid|file [GTIDS]
import ZongJi from '@vlasky/zongji';

const [address, user, password, mode, gtidSet] = process.argv.slice(2);
const [host, port] = address.split(':');
const actions = { WriteRows: 'insert', UpdateRows: 'update', DeleteRows: 'delete' };

const reader = new ZongJi({ host, port: Number(port), user, password });
reader.on('ready', () => console.log('ready'));
reader.on('error', (error) => {
  console.error(error);
  process.exit(1);
});
reader.on('binlog', (event) => {
  const action = actions[event.getTypeName()];
  if (action === undefined) {
    return;
  }
  const table = event.tableMap[event.tableId];
  for (const change of event.rows) {
    const row = action === 'update' ? change.after : change;
    console.log(`${action} ${table.parentSchema}.${table.tableName} ${row.id} ${row.name}`);
  }
});
reader.start({ serverId: 4001, ...(mode === 'gtid' ? { gtidSet } : { startAtEnd: true }) });
