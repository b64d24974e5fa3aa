package sourcecheck

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// privileges is a list of names in upper case, as SHOW GRANTS has them.
type privileges []string

func (p privileges) has(name string) bool {
	return slices.Contains(p, name) || name != grantOption && slices.Contains(p, "ALL PRIVILEGES")
}

// grantOption is the one privilege that ALL PRIVILEGES does not include.
const grantOption = "GRANT OPTION"

// grants are the privileges of a session, including those of its active roles.
type grants struct {
	global privileges
	// databases has the privileges on each name or pattern, by account or role.
	databases map[string]map[string]privileges
	// revoked has the global privileges that do not apply to a database.
	revoked map[string]privileges
	// tables has the privileges on tables, by DATABASE.TABLE.
	tables map[string]privileges
	// hasPatterns is true if _ and % are wildcards in the names of databases.
	hasPatterns bool
	// callsFunctions is true if the session has EXECUTE on any stored function.
	callsFunctions bool
	// known lists the privileges that the server has.
	known privileges
}

func newGrants(hasPatterns bool) *grants {
	return &grants{
		databases: map[string]map[string]privileges{}, revoked: map[string]privileges{},
		tables: map[string]privileges{}, hasPatterns: hasPatterns,
	}
}

// readGrants reads SHOW GRANTS, which unlike information_schema has the privileges of the active
// roles. MySQL merges them into the account's, and MariaDB lists each role.
func readGrants(ctx context.Context, conn *client.Conn, hasPatterns bool) (*grants, error) {
	g := newGrants(hasPatterns)
	if err := conn.EachRow(ctx, "SHOW GRANTS", func(row []string) { g.add(row[0]) }); err != nil {
		return nil, fmt.Errorf("read the account's grants: %w", err)
	}
	err := conn.EachRow(ctx, "SHOW PRIVILEGES", func(row []string) {
		g.known = append(g.known, strings.ToUpper(row[0]))
	})
	return g, err
}

// MayExecute reports whether a session has EXECUTE on any stored function, also through a role.
func MayExecute(ctx context.Context, conn *client.Conn) (bool, error) {
	g, err := readGrants(ctx, conn, true)
	return err == nil && g.callsFunctions, err
}

// add reads one row of SHOW GRANTS. It ignores the grants of roles, columns, routines and proxies.
// Package sql/grant is of no use here, because it rejects the privileges that Pelorus lacks.
func (g *grants) add(statement string) {
	src := []byte(statement)
	tokens := parse.Lexemes(src, parse.Mode{Version: parse.AnyVersion})
	isRevoke := tokens.Accept("REVOKE")
	if !isRevoke && !tokens.Accept("GRANT") {
		return
	}
	var names privileges
	for _, item := range tokens.Through("ON").Items() {
		names = append(names, strings.ToUpper(item.Text(src)))
	}
	if !isRevoke && !tokens.Is("PROCEDURE") {
		// ALL PRIVILEGES on a table does not include EXECUTE.
		isOnDatabases := tokens.At(2).Word == "*"
		hasExecute := slices.Contains(names, "EXECUTE") || isOnDatabases && names.has("EXECUTE")
		g.callsFunctions = g.callsFunctions || hasExecute
	}
	database := tokens.Next()
	if !tokens.Accept(".") {
		return
	}
	table := tokens.Next()
	tokens.Next() // TO or FROM
	grantee := tokens.Until("IDENTIFIED", "REQUIRE", "WITH").Text(src)
	for i := range tokens {
		if tokens[i:].Starts("GRANT", "OPTION") {
			names = append(names, grantOption)
		}
	}
	switch {
	case isRevoke:
		g.revoked[database.Name] = append(g.revoked[database.Name], names...)
	case database.Word == "*":
		g.global = append(g.global, names...)
	case table.Word == "*":
		if g.databases[grantee] == nil {
			g.databases[grantee] = map[string]privileges{}
		}
		g.databases[grantee][database.Name] = append(g.databases[grantee][database.Name], names...)
	default:
		key := database.Name + "." + table.Name
		g.tables[key] = append(g.tables[key], names...)
	}
}

// inherits reports whether a global privilege applies to a database.
func (g *grants) inherits(database, privilege string) bool {
	return g.global.has(privilege) && !g.revoked[database].has(privilege)
}

// allows reports whether the session has a privilege on all objects of a database.
func (g *grants) allows(database, privilege string) bool {
	if g.inherits(database, privilege) {
		return true
	}
	for _, byPattern := range g.databases {
		// The server does not add up the patterns of an account. It uses the most specific one, and
		// does not define which of several that is.
		best, allowed := -1, false
		for pattern, names := range byPattern {
			rank, matches := g.match(pattern, database)
			if matches && rank >= best {
				allowed = names.has(privilege) && (allowed || rank > best)
				best = rank
			}
		}
		if allowed {
			return true
		}
	}
	return false
}

// match reports whether a pattern matches a database. rank is higher for a more specific pattern.
func (g *grants) match(pattern, database string) (rank int, matches bool) {
	if !g.hasPatterns {
		return math.MaxInt, pattern == database
	}
	rank = math.MaxInt
	// ends has true for each prefix of the name that the pattern matches so far.
	ends := make([]bool, len(database)+1)
	ends[0] = true
	for i := 0; i < len(pattern); i++ {
		isWildcard := pattern[i] == '%' || pattern[i] == '_'
		if isWildcard {
			rank = min(rank, i)
		} else if pattern[i] == '\\' && i+1 < len(pattern) {
			i++
		}
		if isWildcard && pattern[i] == '%' {
			for n := 1; n < len(ends); n++ {
				ends[n] = ends[n] || ends[n-1]
			}
			continue
		}
		for n := len(database); n > 0; n-- {
			ends[n] = ends[n-1] && (isWildcard || database[n-1] == pattern[i])
		}
		ends[0] = false
	}
	return rank, ends[len(database)]
}

// patternOf returns the name in a GRANT that matches only one database.
func (g *grants) patternOf(database string) string {
	if !g.hasPatterns {
		return database
	}
	return strings.NewReplacer(`\`, `\\`, "_", `\_`, "%", `\%`).Replace(database)
}

// firstKnown returns the first of some privileges that the server has, or "".
func (g *grants) firstKnown(names ...string) string {
	for _, name := range names {
		if g.known.has(name) {
			return name
		}
	}
	return ""
}
