package statement

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// This file turns a logged statement into one that a plain server can run.

// stop returns a statement that fails on every replica. Unlike an INCIDENT event, it puts its
// reason into the replica's status on both flavors, obeys filters by database, and is not skipped
// silently by the libraries that read binlogs.
func stop(committed uint32, database, reason string) Output {
	const maxMessage = 128
	const nextStep = "; reload it from a dump"
	// The statement has no settings, so its text must mean the same under any.
	reason = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' || strings.ContainsRune(`'\`, r) {
			return '?'
		}
		return r
	}, reason)
	message := prose.Clip("Pelorus: "+reason, maxMessage-len(nextStep)) + nextStep
	text := "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '" + message + "'"
	return Output{Committed: committed, Statement: &changev1.Statement{Database: &database, Text: []byte(text)}}
}

// withClientNames returns src, whose tree is x, with the names of databases that clients use.
func (l logged) withClientNames(src []byte, x *parse.DDLStmt) []byte {
	var edits parse.Edits
	tokens := parse.Lexemes(src, l.mode)
	for i, token := range tokens {
		isQualifier := tokens.At(i+1).Word == "." && tokens.At(i-1).Word != "."
		isSubject := x.Object == "DATABASE" && len(x.Tables) > 0 && x.Tables[0].Name.Span == token.Span
		if token.Kind != parse.LexName || !isQualifier && !isSubject {
			continue
		}
		if name := l.Keyspace.ClientName(token.Name); name != token.Name {
			edits.Replace(token.Span, value.Ident(name))
		}
	}
	return edits.Apply(nil, src)
}

// output returns the statements for the log that have the texts, and the settings of l.
func (l logged) output(texts [][]byte) (out []Output, _ error) {
	database := l.Keyspace.ClientName(l.GetDatabase())
	if len(l.note.SQL) > 0 {
		database = cmp.Or(l.note.Database, database)
	}
	settings := event.SettingsEdit{TimeZone: l.note.TimeZone, MariaDB: l.MariaDB}
	// A replica takes NOW() from the time of the event.
	began := l.Committed
	if l.note.Now != 0 {
		began = uint32(l.note.Now / 1e6)
		settings.Microseconds = new(uint32(l.note.Now % 1e6))
	}
	if account := l.session.InvokerUser; privilege.IsInternalAccount(string(account)) {
		user, err := l.definerFor(string(account))
		if err != nil {
			return nil, err
		}
		settings.InvokerUser = user.User
		settings.InvokerHost = user.Host
	}
	for _, text := range texts {
		x := parseDDL(text, l.mode)
		// No gateway fires a trigger on a consumer that becomes a primary.
		if ddl.CreatesTrigger(x) {
			text, _ = ddl.WithOriginalBody(text, l.mode)
			x = parseDDL(text, l.mode)
		}
		if original, wasInert := ddl.WithOriginalEvent(text, l.mode); wasInert {
			text = original
			x = parseDDL(text, l.mode)
		}
		if x != nil {
			var err error
			if text, err = l.forReplica(text, x); err != nil {
				return nil, err
			}
		}
		if len(text) == 0 {
			continue
		}
		// The shards have accepted the statement. The other table of a key may be on another shard,
		// whose statements a replica can get later.
		settings.NoForeignKeyChecks = x != nil && dependsOnForeignKeys(x)
		out = append(out, Output{Committed: began, Statement: &changev1.Statement{
			Database: &database, Text: text, StatusVariables: settings.Apply(l.GetStatusVariables()),
			SqlMode: l.SqlMode, TimeNames: l.TimeNames, Thread: l.Thread,
		}})
	}
	return out, nil
}

func dependsOnForeignKeys(x *parse.DDLStmt) bool {
	hasTables := x.Object == "TABLE" || x.Object == "DATABASE"
	removesTables := x.Verb == "TRUNCATE" || x.Verb == "DROP" && hasTables
	return removesTables || len(parse.ElementsOf[*parse.ForeignKeyDef](x.Elements())) > 0
}

// forReplica removes from src, whose tree is x, all that only Pelorus or its servers know. It
// returns nil if nothing is left to do.
func (l logged) forReplica(src []byte, x *parse.DDLStmt) ([]byte, error) {
	if len(x.PlacementSpans) > 0 {
		if x.Verb == "ALTER" && len(x.Clauses)+len(x.Options) == 0 {
			return nil, nil
		}
		src = bytes.TrimSpace(placement.WithoutClauses(src, x, l.mode))
		if x = parseDDL(src, l.mode); x == nil {
			return src, nil
		}
	}
	var edits parse.Edits
	for _, name := range ddl.CheckNames(x) {
		if plain := ddl.ClientCheckName(name.Name); !l.MariaDB && plain != name.Name {
			edits.Replace(name.Span, value.Ident(plain))
		}
	}
	if d := x.Definer; d != nil && privilege.IsInternalAccount(d.User) {
		user, err := l.definerFor(d.User)
		if err != nil {
			return nil, err
		}
		edits.Replace(d.Account, value.Ident(user.User)+"@"+value.Ident(user.Host))
	}
	// MySQL ends the statement of CREATE TABLE ... SELECT with this. Here the rows follow in a
	// transaction of their own.
	if x.Verb == "CREATE" && x.Object == "TABLE" {
		tokens := parse.Lexemes(src, l.mode)
		if last := tokens[max(0, len(tokens)-2):]; last.Starts("START", "TRANSACTION") {
			edits.Replace(parse.Span{Start: last[0].Start, End: last[1].End}, "")
		}
	}
	return bytes.TrimSpace(edits.Apply(nil, src)), nil
}

// definerFor returns the account that takes the place of one of Pelorus' on a replica.
func (l logged) definerFor(account string) (_ grant.Name, err error) {
	var user grant.Name
	if strings.HasPrefix(account, flavor.UserAccountPrefix) {
		user, err = l.User(account)
	}
	return privilege.PlainDefiner(user), err
}
