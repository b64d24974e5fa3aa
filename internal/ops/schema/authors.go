package schema

import (
	"cmp"
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// The account of schema apply covers a whole keyspace, so no stored code may run with it. A
// statement that defines or calls such code runs as a user instead: the one in its DEFINER clause,
// or else the owner of the database.

// authors has the users who run some of the statements for a database.
type authors struct {
	db *topo.Database
	// byStatement has the users by the index of the statement. nil stands for the database's owner,
	// who may not exist yet.
	byStatement map[int]*users.Account
}

// findAuthors returns the authors of statements, and replaces their definers with CURRENT_USER. It
// fails if a definer is not a user.
func (c Client) findAuthors(ctx context.Context, d *topo.Database, statements []string) (authors, error) {
	found := authors{db: d, byStatement: map[int]*users.Account{}}
	var accounts []*users.Account
	var keyspaces []string
	// The flavor is not known here. A clause that this mode misses is refused by the servers.
	mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}
	for i, text := range statements {
		clause, hasClause := privilege.FindDefiner([]byte(text), mode)
		if !hasClause {
			if involvesStoredCode([]byte(text)) {
				found.byStatement[i] = nil
			}
			continue
		}
		if keyspaces == nil {
			var usersErr, keyspacesErr error
			accounts, usersErr = users.All(ctx, c.Topo)
			keyspaces, keyspacesErr = c.Topo.Keyspaces(ctx)
			if err := cmp.Or(usersErr, keyspacesErr); err != nil {
				return authors{}, err
			}
		}
		named := grant.Name{User: clause.User, Host: cmp.Or(clause.Host, grant.AnyHost)}
		author := users.FindDefiner(accounts, named, keyspaces)
		if author == nil && named != users.Owner(d.Name) {
			return authors{}, errcode.New(errcode.DefinerRefused, named.SQL(), "it is not a user of the cluster")
		}
		if author != nil && users.IsOwner(author.Name) && author.Name != users.Owner(d.Name) {
			return authors{}, errcode.New(errcode.DefinerRefused, author.Name.SQL(), "it owns another database")
		}
		found.byStatement[i] = author
		statements[i] = string(clause.Replace([]byte(text), "CURRENT_USER"))
	}
	return found, nil
}

// involvesStoredCode reports whether a statement, on either flavor, gives a view or stored code its
// definer, or calls a routine.
func involvesStoredCode(sql []byte) bool {
	for _, isMariaDB := range []bool{false, true} {
		mode := parse.Mode{MariaDB: isMariaDB, Version: parse.AnyVersion}
		tree, err := parse.Parse(sql, mode)
		x := ddl.Of(tree)
		if err != nil {
			x = parse.ParseHeader(sql, mode)
		}
		if x != nil && definesStoredCode(x) {
			return true
		}
		runsQuery := err == nil && (x == nil || x.Query != nil)
		if !runsQuery {
			continue
		}
		_, isCall := props.Body(tree).(*parse.CallStmt)
		if isCall || props.IsCompound(props.Body(tree)) || props.UsesOf(tree, mode)&props.CallsStored != 0 {
			return true
		}
	}
	return false
}

func definesStoredCode(x *parse.DDLStmt) bool {
	switch x.Object {
	case "VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "PACKAGE", "PACKAGE BODY":
		return x.Verb == "CREATE" || x.Verb == "ALTER"
	}
	return false
}

// authorOf returns the user who runs the statement with an index, or nil. It creates the owner of
// the database if necessary.
func (c Client) authorOf(ctx context.Context, a authors, i int) (_ *ddlv1.User, err error) {
	author, isUsers := a.byStatement[i]
	if !isUsers {
		return nil, nil
	}
	if author == nil {
		if author, err = users.EnsureOwner(ctx, c.Topo, a.db.Name); err != nil {
			return nil, err
		}
	}
	return &ddlv1.User{Name: &author.Name.User, Host: &author.Name.Host, Id: &author.ID}, nil
}

// ReassignOn is ReassignDefiners for one primary. It returns descriptions of the objects. A nil
// database stands for all that the primary has.
func (c Client) ReassignOn(
	ctx context.Context, primary *topov1.Tablet, database *string, dryRun bool,
) (objects []string, _ error) {
	reassign := func(dryRun bool) (*connect.Response[tabletv1.ReassignDefinersResponse], error) {
		return c.Agents.Agent(primary).ReassignDefiners(ctx,
			connect.NewRequest(&tabletv1.ReassignDefinersRequest{DryRun: &dryRun, Database: database}))
	}
	listed, err := reassign(true)
	if err != nil {
		return nil, err
	}
	if dryRun {
		return listed.Msg.GetObjects(), nil
	}
	for _, name := range listed.Msg.GetDatabases() {
		if _, err := users.EnsureOwner(ctx, c.Topo, name); err != nil {
			return nil, err
		}
	}
	done, err := reassign(false)
	if err != nil {
		return nil, err
	}
	return done.Msg.GetObjects(), nil
}
