package gateway

import (
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// scalingVSchema has %[1]s for the keyspace's name.
const scalingVSchema = `{"sharded": true,
 "vindexes": {"xxhash": {"type": "xxhash"},
  "by_code": {"type": "consistent_lookup_unique", "owner": "badges",
   "params": {"table": "%[1]s.badge_codes", "from": "code", "to": "keyspace_id"}}},
 "tables": {
  "plain": {"column_vindexes": [{"column": "id", "name": "xxhash"}]},
  "sequenced": {"column_vindexes": [{"column": "id", "name": "xxhash"}],
   "auto_increment": {"column": "id", "sequence": "main.customer_seq"}},
  "numbered": {"column_vindexes": [{"column": "id", "name": "xxhash"}]},
  "accounts": {"column_vindexes": [{"column": "id", "name": "xxhash"}]},
  "users": {"column_vindexes": [{"column": "id", "name": "xxhash"}]},
  "tickets": {"column_vindexes": [{"column": "id", "name": "xxhash"}]},
  "orders": {"column_vindexes": [{"column": "customer_id", "name": "xxhash"}]},
  "notes": {"column_vindexes": [{"column": "user_id", "name": "xxhash"}]},
  "badges": {"column_vindexes": [{"column": "id", "name": "xxhash"}, {"column": "code", "name": "by_code"}]},
  "badge_codes": {"column_vindexes": [{"column": "code", "name": "xxhash"}]},
  "country": {"type": "reference"}}}`

// scalingSchema declares only one global index. The unique keys that lack the sharding column get
// theirs from CREATE TABLE.
var scalingSchema = []string{
	"CREATE TABLE plain (id bigint PRIMARY KEY, v int)",
	"CREATE TABLE sequenced (id bigint PRIMARY KEY, v int)",
	"CREATE TABLE numbered (id bigint AUTO_INCREMENT PRIMARY KEY, v int)",
	"CREATE TABLE accounts (id bigint PRIMARY KEY, email varchar(80) UNIQUE, v int)",
	"CREATE TABLE users (id bigint AUTO_INCREMENT PRIMARY KEY, email varchar(80) UNIQUE, login varchar(40) UNIQUE)",
	"CREATE TABLE tickets (id bigint PRIMARY KEY, tag bigint, v int, GLOBAL INDEX by_tag (tag))",
	"CREATE TABLE orders (id bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint, v int)",
	"CREATE TABLE notes (id char(36) PRIMARY KEY, user_id bigint, v int)",
	"CREATE TABLE badge_codes (code bigint PRIMARY KEY, keyspace_id varbinary(8))",
	"CREATE TABLE badges (id bigint PRIMARY KEY, code bigint UNIQUE)",
	"CREATE TABLE country (id int PRIMARY KEY, v int)",
	"INSERT INTO country VALUES (1, 0)",
	"CREATE TABLE members (id bigint PRIMARY KEY) SHARD BY (id)",
	"CREATE TABLE docs (id bigint PRIMARY KEY, member_id bigint, v int, " +
		"FOREIGN KEY (member_id) REFERENCES members (id)) SHARD BY (id)",
	"INSERT INTO members VALUES (1)",
	"CREATE TABLE threads (id bigint PRIMARY KEY) SHARD BY NONE",
	"CREATE TABLE answers (thread_id bigint PRIMARY KEY, " +
		"FOREIGN KEY (thread_id) REFERENCES threads (id) ON DELETE CASCADE) SHARD BY (thread_id)",
}

// oneRowOperation is a client's operation and its highest cost, which it has when its rows, index
// entries and counter are all on different shards. The statements use the parameters of
// bindParameters, and each must return or change one row.
type oneRowOperation struct {
	name       string
	given      string // has the inserts that precede it, separated by "; ", and is not counted
	statements []string
	// cold makes the other gateway run given, so that this one has not seen the row.
	cold bool
	// readCommitted selects that isolation level for the transaction.
	readCommitted bool
	// A zero cost leaves the form out.
	autocommit, transaction tally.Counts
}

// oneRowOperations returns the operations of docs/guides/capacity.md. Only the cost of a write to a
// reference table depends on the number of shards.
func oneRowOperations(shards int) []oneRowOperation {
	cost := func(statements, commits, servers int) tally.Counts {
		return tally.Counts{Statements: statements, Commits: commits, Servers: servers}
	}
	// In an atomic commit, the first shard commits with one statement. Each other shard needs a
	// redo record, which is a commit of its own, a digest of its rows, the hold step and a signal.
	atomic := func(statements, shards int) tally.Counts {
		return cost(statements+1+4*(shards-1), 2*shards-1, shards)
	}
	var list []oneRowOperation
	add := func(name, given, statement string, autocommit, transaction tally.Counts) {
		list = append(list, oneRowOperation{
			name: name, given: given, statements: []string{statement}, autocommit: autocommit, transaction: transaction,
		})
	}
	const (
		plainRow   = "INSERT INTO plain VALUES (:id, 0)"
		accountRow = "INSERT INTO accounts VALUES (:id, :email, 0)"
		orderRow   = "INSERT INTO orders VALUES (:id, :other, 0)"
		ticketRow  = "INSERT INTO tickets VALUES (:id, :other, 0)"
	)

	// The statement goes to its shard. A transaction adds BEGIN and COMMIT.
	add("read by sharding key", plainRow, "SELECT v FROM plain WHERE id = :id", cost(1, 0, 1), cost(3, 0, 1))
	add("insert by sharding key", "", plainRow, cost(1, 1, 1), cost(3, 1, 1))
	add("update by sharding key", plainRow, "UPDATE plain SET v = 1 WHERE id = :id", cost(1, 1, 1), cost(3, 1, 1))
	add("delete by sharding key", plainRow, "DELETE FROM plain WHERE id = :id", cost(1, 1, 1), cost(3, 1, 1))
	add("upsert by sharding key", plainRow, plainRow+" ON DUPLICATE KEY UPDATE v = v + 1", cost(1, 1, 1), cost(3, 1, 1))
	add("insert with a sequence", "", "INSERT INTO sequenced (v) VALUES (:id)", cost(1, 1, 1), cost(3, 1, 1))
	add("read of a reference table", "", "SELECT v FROM country WHERE id = 1 AND :id > 0", cost(1, 0, 1), cost(3, 0, 1))

	// The counter's shard gets one statement, which commits nothing.
	add("insert with AUTO_INCREMENT", "", "INSERT INTO numbered (v) VALUES (:id)", cost(2, 1, 2), cost(4, 1, 2))
	add("insert of an explicit ID", "", "INSERT INTO numbered VALUES (:id, 0)", cost(2, 1, 2), cost(4, 1, 2))

	// These insert in a transaction even in autocommit mode. Each global index adds the claim of an
	// entry, which commits by itself, and for a unique key a read of the value's other entries.
	add("insert with a unique email", "", accountRow, cost(5, 2, 2), cost(5, 2, 2))
	add("insert with a UUID primary key", "", "INSERT INTO notes VALUES (:uuid, :id, 0)", cost(5, 2, 2), cost(5, 2, 2))
	add("insert with a non-unique global index", "", ticketRow, cost(4, 2, 2), cost(4, 2, 2))
	add("insert with a generated global primary key", "", "INSERT INTO orders (customer_id, v) VALUES (:other, 0)",
		cost(6, 2, 3), cost(6, 2, 3))
	add("insert with AUTO_INCREMENT and two unique keys", "", "INSERT INTO users (email, login) VALUES (:email, :uuid)",
		cost(8, 3, 4), cost(8, 3, 4))

	// One read of the index precedes the ordinary statement, unless the gateway remembers the
	// shard. A delete leaves the entry.
	for _, key := range []struct{ name, given, table, condition string }{
		{"primary key", orderRow, "orders", "id = :id"}, {"unique email", accountRow, "accounts", "email = :email"},
	} {
		where := " WHERE " + key.condition
		for _, kind := range []struct {
			name, statement string
			commits         int
		}{
			{"read", "SELECT v FROM %s", 0}, {"update", "UPDATE %s SET v = 1", 1}, {"delete", "DELETE FROM %s", 1},
		} {
			name, statement := kind.name+" by "+key.name, fmt.Sprintf(kind.statement, key.table)+where
			if kind.commits > 0 {
				add(name, key.given, statement, cost(1, 1, 1), cost(3, 1, 1))
			} else { // it reads the index meanwhile
				add(name, key.given, statement, cost(2, 0, 2), cost(4, 0, 2))
			}
			add("cold "+name, key.given, statement, cost(2, kind.commits, 2), cost(4, kind.commits, 2))
			list[len(list)-1].cold = true
		}
	}
	// A statement by a non-unique index reads the entries again, because a row may have moved.
	add("read by global index", ticketRow, "SELECT v FROM tickets WHERE tag = :other", cost(3, 0, 2), cost(5, 0, 2))
	// A write first locks its rows, so that it can name them by key.
	// Under REPEATABLE READ, a client's transaction would lock the gap on every shard.
	// The other isolation level costs it one statement.
	for _, write := range []struct{ name, statement string }{
		{"update by global index", "UPDATE tickets SET v = 1 WHERE tag = :other"},
		{"delete by global index", "DELETE FROM tickets WHERE tag = :other"},
	} {
		list = append(list, oneRowOperation{
			name: write.name, given: ticketRow, statements: []string{write.statement},
			readCommitted: true, autocommit: cost(6, 1, 2), transaction: cost(7, 1, 2),
		})
	}

	// An upsert first looks for its primary key on the new row's shard, and for its email in the
	// index. It then inserts as usual, or finds, locks and updates the existing row on its shard.
	const upsert = "INSERT INTO accounts VALUES (:other, :email, 0) ON DUPLICATE KEY UPDATE v = v + 1"
	add("upsert of a new email", "", upsert, cost(7, 2, 2), cost(7, 2, 2))
	add("upsert of an existing email", accountRow, upsert, cost(7, 1, 3), cost(7, 1, 3))

	// The parent's shard gets BEGIN, a locking read, the proof of its lock, a look at its redo
	// records and a COMMIT without a write. An update that assigns the key its old value needs
	// none of them.
	add("insert with a parent on another shard", "INSERT INTO members VALUES (:other)",
		"INSERT INTO docs VALUES (:id, :other, 0)", cost(8, 1, 2), cost(8, 1, 2))
	add("update that keeps the parent", "INSERT INTO docs VALUES (:id, 1, 0)",
		"UPDATE docs SET member_id = 1, v = 1 WHERE id = :id", cost(1, 1, 1), cost(3, 1, 1))

	// The children's shard also gets a look at its redo records, and a locking read of their keys.
	add("delete that cascades to another shard", "INSERT INTO threads VALUES (:id); INSERT INTO answers VALUES (:id)",
		"DELETE FROM threads WHERE id = :id", atomic(6, 2), atomic(6, 2))

	// Each shard of an atomic commit gets BEGIN and its write. A lookup row needs no digest.
	add("insert with a lookup vindex", "", "INSERT INTO badges VALUES (:id, :other)", cost(8, 3, 2), cost(8, 3, 2))
	// The first copy is locked before any is written. The others also get a digest of the old row.
	everyCopy := atomic(3*shards, shards)
	add("update of a reference table", "", "UPDATE country SET v = :id WHERE id = 1", everyCopy, everyCopy)

	return append(list,
		oneRowOperation{
			name: "transaction on two shards", statements: []string{plainRow, "INSERT INTO plain VALUES (:other, 0)"},
			transaction: atomic(4, 2),
		},
		oneRowOperation{
			name: "update by primary key after locking the row", given: orderRow,
			statements: []string{"SELECT v FROM orders WHERE id = :id FOR UPDATE",
				"UPDATE orders SET v = 1 WHERE id = :id"},
			transaction: cost(4, 1, 1),
		})
}

// bindParameters replaces the named parameters of a statement with placeholders, and returns their
// values for row n. No two rows have a value in common.
func bindParameters(statement string, n int) (_ string, args []any) {
	values := map[string]any{
		"id": n, "other": 1_000_000 + n, "email": fmt.Sprintf("user%d@example.com", n),
		"uuid": fmt.Sprintf("00000000-0000-4000-8000-%012d", n),
	}
	parts := strings.Split(statement, ":")
	for i, part := range parts[1:] {
		for name, value := range values {
			if rest, ok := strings.CutPrefix(part, name); ok {
				parts[i+1] = "?" + rest
				args = append(args, value)
			}
		}
	}
	return strings.Join(parts, ""), args
}

// clientForm is a way in which a client sends an operation.
type clientForm struct {
	name                  string
	prepared, transaction bool
}

// TestOneRowCosts asserts that an operation on one row costs the same statements, commits and
// servers on 4 shards as on 8. Two gateways take turns, so that neither can rely on being alone.
// The full tier also limits the round trips and the commits that follow one another.
func TestOneRowCosts(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	forms := []clientForm{{"text", false, false}, {"prepared in a transaction", true, true}}
	if testenv.AtLeast(testenv.Full) {
		forms = append(forms, clientForm{"prepared", true, false}, clientForm{"text in a transaction", false, true})
	}
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			// The two keyspaces share their servers, and are measured one after the other.
			keyspaces := []keyspaceLayout{evenKeyspace(t, "four", 4), evenKeyspace(t, "eight", 8)}
			cluster := layout{servers: 8, keyspaces: keyspaces, hasProxies: testenv.AtLeast(testenv.Full)}
			b := newFixtureOn(t, flavor, cluster, func(*Config) {})
			main := b.dial(t, "main")
			mustExec(t, main, "CREATE TABLE customer_seq (id bigint PRIMARY KEY, next_id bigint, cache bigint)")
			mustExec(t, main, "INSERT INTO customer_seq VALUES (0, 1, 1000)")
			for _, ks := range keyspaces {
				c := b.dial(t, ks.name)
				for _, statement := range scalingSchema {
					mustExec(t, c, statement)
				}
			}
			gateways := []*fixture{b, b.peerGateway(t)}

			for _, ks := range keyspaces {
				t.Run(ks.name, func(t *testing.T) {
					r := &costRun{gateways: gateways, keyspace: ks.name}
					r.meter = tally.New(t, tally.Of(b.servers[:len(ks.shards)]...)...)
					t.Run("new connection", r.newConnection)
					for _, form := range forms {
						t.Run(form.name, func(t *testing.T) { r.runForm(t, form, oneRowOperations(len(ks.shards))) })
					}
				})
			}
		})
	}
}

func evenKeyspace(t *testing.T, name string, shards int) keyspaceLayout {
	t.Helper()
	ranges, err := vindex.SplitEven(shards)
	if err != nil {
		t.Fatal(err)
	}
	ks := keyspaceLayout{name: name, vschema: fmt.Sprintf(scalingVSchema, name)}
	for _, r := range ranges {
		ks.shards = append(ks.shards, r.Name())
	}
	return ks
}

// costRun measures operations in one keyspace.
type costRun struct {
	gateways []*fixture
	keyspace string
	meter    *tally.Meter
	// rows counts the rows that have been used. It also counts those with generated IDs, so an
	// explicit ID is always above its table's counter.
	rows int
}

// newConnection runs what a driver sends before its first query.
func (r *costRun) newConnection(t *testing.T) {
	got := r.meter.Count(t, func() {
		c := r.gateways[0].dial(t, r.keyspace)
		expect(t, c, "SELECT @@version_comment LIMIT 1", "Pelorus")
		mustExec(t, c, "SET NAMES latin1")
	})
	got.Expect(t, tally.Counts{Statements: 1, Servers: 1})
	// A server validates SET NAMES as a setting of a pooled connection, which the counts omit.
	validations := 0
	for _, s := range got.Statements(tally.Setup) {
		if strings.Contains(s.SQL, "latin1") {
			validations++
		}
	}
	if validations > 1 {
		t.Errorf("SET NAMES was sent %d times, want at most once\n%v", validations, got)
	}
}

func (r *costRun) runForm(t *testing.T, form clientForm, operations []oneRowOperation) {
	var clients []*sql.Conn
	for _, g := range r.gateways {
		// Without interpolation, the driver prepares every statement that has parameters.
		c, err := g.open(t, r.keyspace, fmt.Sprint("interpolateParams=", !form.prepared)).Conn(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		clients = append(clients, c)
	}
	for _, op := range operations {
		want := op.autocommit
		if form.transaction {
			want = op.transaction
		}
		if want != (tally.Counts{}) {
			t.Run(op.name, func(t *testing.T) { r.expectHighestCost(t, clients, form, op, want) })
		}
	}
}

// expectHighestCost repeats an operation with new values until it costs exactly want, and fails if
// it ever costs more. It costs less when the hashes happen to put two of its parts on one shard.
func (r *costRun) expectHighestCost(
	t *testing.T, clients []*sql.Conn, form clientForm, op oneRowOperation, want tally.Counts,
) {
	// Four parts are on four different shards of four in one attempt of eleven.
	const maxAttempts = 150
	prepare := func(c *sql.Conn) (operation func()) {
		r.rows++
		writer := c
		if op.cold {
			writer = clients[1-slices.Index(clients, c)]
		}
		if op.given != "" {
			for insert := range strings.SplitSeq(op.given, "; ") {
				runOnRow(t, writer, insert, r.rows)
			}
		}
		return func() { op.run(t, c, form, r.rows) }
	}
	// A gateway's first use of a table also reserves values and loads a collation's weights.
	for _, c := range clients {
		prepare(c)()
	}
	var got tally.Trace
	limit, tooLong := op.pathLimit(form), 0
	for attempt := 0; attempt < maxAttempts*(1+tooLong); attempt++ {
		got = r.meter.Trace(t, r.gateways[0].network, tooLong, prepare(clients[attempt%len(clients)]))
		got.ExpectAtMost(t, want)
		switch {
		case t.Failed():
			return
		case got.Counts() != want:
		case !got.Path.Exceeds(limit):
			t.Log(got.Path)
			return
		case tooLong == tally.MaxRepeats:
			t.Fatalf("pathLimit allows %v; got %v", limit, got)
		default:
			tooLong++
		}
	}
	t.Errorf("no attempt cost %v; lower that here and in docs/guides/capacity.md. The last cost %v\n%v",
		want, got.Counts(), got)
}

func (op oneRowOperation) run(t *testing.T, c *sql.Conn, form clientForm, row int) {
	t.Helper()
	exec := func(statement string) {
		t.Helper()
		if _, err := c.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
	if form.transaction {
		if op.readCommitted {
			exec("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
		}
		exec("BEGIN")
	}
	for _, statement := range op.statements {
		runOnRow(t, c, statement, row)
	}
	if form.transaction {
		exec("COMMIT")
	}
}

// runOnRow runs a statement with the values of row n. A statement that misses its row would be
// cheap, so it fails the test.
func runOnRow(t *testing.T, c *sql.Conn, statement string, n int) {
	t.Helper()
	text, args := bindParameters(statement, n)
	if strings.HasPrefix(text, "SELECT") {
		var v int
		if err := c.QueryRowContext(t.Context(), text, args...).Scan(&v); err != nil {
			t.Fatalf("%s with %v: %v", text, args, err)
		}
		return
	}
	result, err := c.ExecContext(t.Context(), text, args...)
	if err != nil {
		t.Fatalf("%s with %v: %v", text, args, err)
	}
	if affected, err := result.RowsAffected(); err != nil || affected == 0 {
		t.Fatalf("%s with %v changed no row: %v", text, args, err)
	}
}
