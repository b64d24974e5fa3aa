package undolog

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// TraceTables implements the API. A server has no ID that stays with a table through a migration or
// a move, so it reads the rest of the binlog.
//
// A request with only a position continues an earlier one, which may have read further. The names
// at that position are thus uncertain, so a change counts even if a later one reverses it.
func (s *Service) TraceTables(
	ctx context.Context, request *connect.Request[undov1.TraceTablesRequest],
) (*connect.Response[undov1.TraceTablesResponse], error) {
	req := request.Msg
	continues := req.Since == nil && req.Gtid == nil
	// A continuation is short, and its undo holds row locks. It must not queue behind searches.
	conn, release, err := s.connect(ctx, !continues)
	if err != nil {
		return nil, err
	}
	defer release()
	names, err := readNaming(ctx, conn)
	if err != nil {
		return nil, err
	}
	from, err := startOfTrace(ctx, conn, req)
	if err != nil {
		return nil, err
	}
	end, err := dump.End(ctx, conn)
	if err != nil {
		return nil, err
	}

	var traces []*trace
	var isLater bool
	restart := func() error {
		isLater = continues
		traces = nil
		for _, t := range req.GetTables() {
			traces = append(traces, newTrace(t, names))
		}
		return nil
	}
	_ = restart()                                          // it cannot fail
	since := req.GetSince().AsTime().Truncate(time.Second) // MariaDB logs whole seconds
	visit := func(txn *tailer.Txn[struct{}]) error {
		isInPeriod := req.Since != nil && !txn.Time.Before(since)
		isLater = isLater || isInPeriod || txn.ID.String() == req.GetGtid()
		if isLater {
			for _, statement := range txn.Statements {
				follow(traces, statement)
				if continues && slices.ContainsFunc(traces, func(t *trace) bool { return t.describe() != "" }) {
					return errEnough
				}
			}
		}
		return nil
	}
	if err := scan(ctx, s, tailer.Config[struct{}]{From: from, Decode: skipRows}, end, visit, restart); err != nil {
		return nil, err
	}
	res := new(undov1.TraceTablesResponse)
	for _, t := range traces {
		res.Changes = append(res.Changes, strings.ToValidUTF8(t.describe(), "?"))
	}
	return connect.NewResponse(res), nil
}

func startOfTrace(ctx context.Context, conn *client.Conn, req *undov1.TraceTablesRequest) (gtid.Position, error) {
	if req.Since == nil {
		kind := gtid.MySQL
		if conn.IsMariaDB() {
			kind = gtid.MariaDB
		}
		return gtid.Parse(kind, req.GetPosition())
	}
	files, err := listFiles(ctx, conn)
	if err != nil {
		return gtid.Position{}, err
	}
	for len(files) > 1 && files[0].last.Before(req.GetSince().AsTime()) {
		files = files[1:]
	}
	from, created, err := files[0].start(conn.IsMariaDB())
	lacksEarlier := files[0].first.IsZero() && from.String() != ""
	if lacksEarlier && created.After(req.GetSince().AsTime()) {
		return from, connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("the binlog begins at %s, after the transaction", created.UTC().Format(time.RFC3339)))
	}
	return from, err
}

// trace follows one table. It stays the same table through TRUNCATE, migrations, movements and a
// restore from the trash.
type trace struct {
	naming
	original *undov1.TracedTable
	// name and columns are the present names. That of a dropped column is its last.
	name    tableName
	columns []string
	// isReplaced is true once another table has taken the name of the dropped one.
	isDropped, isReplaced bool
}

func newTrace(t *undov1.TracedTable, names naming) *trace {
	return &trace{
		naming: names, original: t, name: tableName{t.GetDatabase(), t.GetTable()},
		columns: slices.Clone(t.GetColumns()),
	}
}

// describe returns an element of TraceTablesResponse.changes.
func (t *trace) describe() string {
	if t.name != (tableName{t.original.GetDatabase(), t.original.GetTable()}) {
		return fmt.Sprintf("it was renamed to %s.%s", t.name.database, t.name.table)
	}
	if t.isReplaced {
		return "it was dropped, and another table got its name"
	}
	for i, name := range t.original.GetColumns() {
		if !strings.EqualFold(name, t.columns[i]) {
			return fmt.Sprintf("its column %s was renamed to %s", name, t.columns[i])
		}
	}
	return ""
}

// isOwnWork reports whether Pelorus has run a statement to move or keep a table. Movements do not
// mark their DDL, and are known by the sql_mode of move.SessionSQL or applier.SessionSQL.
func isOwnWork(s tailer.Statement) bool {
	const noAutoValueOnZero, allowInvalidDates = 1 << 19, 1 << 25
	hasOwnMode := s.Session.SQLMode&^noAutoValueOnZero == allowInvalidDates && s.Note.Client == nil
	return hasOwnMode || s.Note.Scope == ddlnote.Hidden || strings.HasPrefix(s.Text, marker.RelatedComment)
}

func follow(traces []*trace, s tailer.Statement) {
	x := ddlOf(s)
	if x == nil || len(x.Tables) == 0 {
		return
	}
	for _, t := range traces {
		t.apply(x, s)
	}
}

func (t *trace) apply(x *parse.DDLStmt, s tailer.Statement) {
	var names []tableName
	for _, name := range x.Tables {
		names = append(names, t.resolve(name, s.Database))
	}
	isNamed := names[0] == t.name
	switch x.Verb + " " + x.Object {
	case "DROP DATABASE":
		t.isDropped = t.isDropped || names[0].table == t.name.database
	case "DROP TABLE":
		t.isDropped = t.isDropped || slices.Contains(names, t.name)
	case "CREATE TABLE":
		if isNamed && (t.isDropped || !x.IfNotExists) {
			t.isDropped = false
			t.isReplaced = t.isReplaced || !isOwnWork(s)
		}
	case "RENAME TABLE":
		if isNamed {
			t.applyMigration(s)
		}
		for pair := range slices.Chunk(names, 2) {
			from, to := pair[0], pair[len(pair)-1]
			if keepsOldCopy := isOwnWork(s) && to.table == move.RetiredName(from.table); !keepsOldCopy {
				t.rename(from, to)
			}
		}
	case "ALTER TABLE":
		if isNamed {
			t.renameColumns(x)
		}
		for _, clause := range x.Clauses {
			if c, ok := clause.(*parse.RenameTableClause); ok {
				t.rename(names[0], t.resolve(c.To, s.Database))
			}
		}
	}
}

func (t *trace) rename(from, to tableName) {
	isInternal := func(n tableName) bool {
		return reserved.IsHelperTable(n.table) || trash.IsHoldingDatabase(n.database)
	}
	switch {
	case from == t.name && !isInternal(to):
		t.name = to
	case to == t.name:
		t.isDropped = false
		t.isReplaced = t.isReplaced || !isInternal(from)
	}
}

// applyMigration applies the statements for which the swap of a migration stands, if s is one.
func (t *trace) applyMigration(s tailer.Statement) {
	rest, isSwap := strings.CutPrefix(s.Text, marker.SwapComment)
	encoded, _, _ := strings.Cut(rest, " ")
	script, err := hex.DecodeString(encoded)
	if !isSwap || err != nil {
		return
	}
	for tokens := parse.Lexemes(script, s.Mode()); !tokens.Empty(); {
		one := tokens.Through(";")
		if one.Empty() {
			continue
		}
		s.Text = string(script[one[0].Start:one[len(one)-1].End])
		if x := ddlOf(s); x != nil {
			t.renameColumns(x)
		}
	}
}

// renameColumns applies all clauses at once, because one statement can exchange two names.
func (t *trace) renameColumns(x *parse.DDLStmt) {
	renamed := map[string]string{}
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.ChangeClause:
			renamed[strings.ToLower(c.Old.Name)] = c.Column.Name.Name
		case *parse.RenameClause:
			if c.Part == parse.PartColumn {
				renamed[strings.ToLower(c.Old.Name)] = c.New.Name
			}
		}
	}
	for i, name := range t.columns {
		if to, isRenamed := renamed[strings.ToLower(name)]; isRenamed {
			t.columns[i] = to
		}
	}
}
