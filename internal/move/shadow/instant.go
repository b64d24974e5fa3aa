package shadow

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file asks a server whether a statement changes only metadata. The answer depends on the
// version, the row format and the character sets, so Pelorus has no list of such statements.

// Instant is a server's answer. Exactly one field is set, unless the server was not asked.
type Instant struct {
	// Algorithm is the value of the ALGORITHM clause with which the statement reads no row.
	Algorithm string
	// Obstacle says why there is no such algorithm.
	Obstacle string
}

const (
	algorithmInstant = "INSTANT"
	needsRows        = "the server cannot run this statement instantly"
)

// tryInstant runs clauses on the empty shadow table with the algorithms that may avoid a rebuild.
// isAltered is false if the server has refused them all.
func tryInstant(
	ctx context.Context, conn *client.Conn, admin blockers.Query, c Change, s *ddl.Alter, clauses string,
) (_ Instant, isAltered bool, _ error) {
	begin := c.tag() + "ALTER TABLE " + c.qualified(c.helper(newSide)) + " ALGORITHM = "
	err := runStatement(ctx, conn, c, begin+algorithmInstant+", ", clauses)
	if err == nil {
		// The shadow table is new, so its trial cannot show that the real table is at this limit.
		if exhausted, err := rowVersionsExhausted(ctx, conn, admin, c); exhausted || err != nil {
			return Instant{Obstacle: "it has used up its instant column changes"}, true, err
		}
		return Instant{Algorithm: algorithmInstant}, true, nil
	}
	if !isRejection(err) {
		return Instant{}, false, err
	}

	// MySQL calls a longer VARCHAR or a dropped index INPLACE, but a rebuild too. MariaDB's NOCOPY
	// excludes a rebuild, but includes building an index. InnoDB gives a new ID to all that
	// it builds.
	algorithm := "INPLACE"
	if conn.IsMariaDB() {
		algorithm = "NOCOPY"
	}
	begin += algorithm + ", "
	if c.GetPlain() { // the last ALGORITHM counts, so the server still judges that of the client
		begin += s.Methods()
	}
	before := indexIDs(ctx, conn, admin, c)
	err = runStatement(ctx, conn, c, begin, clauses)
	if isRejection(err) {
		return Instant{Obstacle: needsRows}, false, nil
	}
	if err != nil {
		return Instant{}, false, err
	}
	after := indexIDs(ctx, conn, admin, c)
	switch {
	case len(before) == 0 || len(after) == 0:
		return Instant{Obstacle: "the server has not reported whether the statement rebuilds it"}, true, nil
	case slices.ContainsFunc(after, func(id string) bool { return !slices.Contains(before, id) }):
		return Instant{Obstacle: needsRows}, true, nil
	}
	return Instant{Algorithm: algorithm}, true, nil
}

// indexIDs returns InnoDB's IDs for the indexes of the shadow table in all its partitions, or nil
// if they are unknown. The query reads the whole dictionary, and may time out if that is large.
func indexIDs(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) (ids []string) {
	prefix := "information_schema.innodb_"
	if conn.IsMariaDB() {
		prefix += "sys_"
	}
	// InnoDB encodes the names of databases. That of the shadow table is unique by itself.
	rows, err := admin(ctx, "SELECT CONCAT(table_id, ' ', index_id) FROM "+prefix+"tables t JOIN "+prefix+
		"indexes i USING (table_id) WHERE LOCATE("+value.String("/"+c.helper(newSide))+", t.name) > 0")
	if err != nil {
		return nil
	}
	for _, r := range rows {
		ids = append(ids, r[0])
	}
	return ids
}

// rowVersionsExhausted reports whether the statement needs a new row version, and the table has
// none left. MySQL allows 64, and 255 since 9.1. Releases before 8.0.29 have no such column.
func rowVersionsExhausted(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) (bool, error) {
	version := ddl.ModeOf("", conn.ServerVersion()).Version
	if conn.IsMariaDB() || version < 80029 {
		return false, nil
	}
	versions := func(table string) string {
		return "(SELECT COALESCE(MAX(total_row_versions), 0) FROM information_schema.innodb_tables WHERE " +
			"SUBSTRING_INDEX(name, '#', 1) = " + value.String(c.GetDatabase()+"/"+table) + ")"
	}
	limit := 64
	if version >= 90100 {
		limit = 255
	}
	rows, err := admin(ctx,
		"SELECT "+versions(c.Target())+" > 0 AND "+versions(c.GetTable())+" >= "+strconv.Itoa(limit))
	return err == nil && rows[0][0] == "1", err
}

// ChangesOnlyMetadata reports whether a server would run the statement of c without reading a row.
// It alters an empty copy of the table, and drops that again. c needs no ID and no stored record,
// and admin needs the PROCESS privilege. The errors are those of CreateShadow.
//
// conn must have the settings of move.SessionSQL. The caller must close it afterward, because it
// keeps a named lock.
func ChangesOnlyMetadata(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) (bool, error) {
	s, err := c.statement(conn)
	if err != nil {
		return false, err
	}
	instant, err := tryOnEmptyCopy(ctx, conn, admin, c)
	if err != nil || instant.Algorithm == "" {
		return false, err
	}
	if !c.GetPlain() || instant.Algorithm != algorithmInstant {
		return true, nil
	}
	// The server will get a plain statement with its own ALGORITHM. MariaDB takes any but COPY as
	// an upper limit, whereas MySQL's INPLACE rebuilds the table to add or drop a column.
	requested := ddl.Method(s.Stmt, "ALGORITHM")
	addsOrDrops := len(s.Stmt.AddedColumns())+len(s.Dropped) > 0
	rebuildsInPlace := requested == "INPLACE" && addsOrDrops && !conn.IsMariaDB()
	return requested != "COPY" && !rebuildsInPlace, nil
}

// AllowsWrites reports whether a server would accept writes to the table while it runs the
// statement of c. It has the requirements and errors of ChangesOnlyMetadata.
func AllowsWrites(ctx context.Context, conn *client.Conn, c Change) (bool, error) {
	mode := ddl.ModeOf(c.GetSqlMode(), conn.ServerVersion())
	s, err := ddl.ParseAlter(withoutNewName(c.GetSql(), mode), mode)
	if err != nil {
		return false, err
	}
	c = Change{proto.CloneOf(c.SchemaChange)}
	c.Plain = new(true) // the server then judges ALGORITHM and LOCK
	c.Sql = new("ALTER TABLE " + value.Ident(s.Table) + " ALGORITHM = " + ddl.Method(s.Stmt, "ALGORITHM") +
		", LOCK = NONE, " + s.Clauses(s.Table, nil))
	_, err = tryOnEmptyCopy(ctx, conn, nil, c)
	if errno.Is(err, errno.MethodNotSupported, errno.AlterNotSupported) {
		return false, nil
	}
	return err == nil, err
}

// withoutNewName replaces the RENAME TO of an ALTER TABLE, which no trial can run, with a clause
// that does nothing. A server renames the table at the end, and takes no longer lock for that.
func withoutNewName(sql string, mode parse.Mode) string {
	stmt, err := parse.Parse([]byte(sql), mode)
	alter, isDDL := stmt.(*parse.DDLStmt)
	if err != nil || !isDDL {
		return sql
	}
	var edits parse.Edits
	for _, clause := range alter.Clauses {
		if _, renames := clause.(*parse.RenameTableClause); renames {
			edits.Replace(clause.Range(), "LOCK = DEFAULT")
		}
	}
	return string(edits.Apply(nil, []byte(sql)))
}

// tryOnEmptyCopy calls CreateShadow under a random ID, and drops the tables again.
func tryOnEmptyCopy(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) (Instant, error) {
	c = Change{proto.CloneOf(c.SchemaChange)}
	c.Id = new(fmt.Sprintf("%08x", rand.Uint32()))
	// The agent drops helper tables without a record unless this lock is held. So it also cleans up
	// after a failure.
	if err := (&Cutover{Change: c, Conn: conn}).getLock(ctx, 0); err != nil {
		return Instant{}, err
	}
	defer func() {
		_, _ = conn.Exec(ctx, "DROP TABLE IF EXISTS "+c.qualified(c.helper(oldSide))+", "+c.qualified(c.Target()))
	}()
	_, instant, err := CreateShadow(ctx, conn, c, admin)
	return instant, err
}
