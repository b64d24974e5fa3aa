package accounts

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// grants maps objects, as SHOW GRANTS prints them, to the names of privileges.
type grants map[string][]string

func (g grants) add(privilege, object string) {
	if privilege != "" && !slices.Contains(g[object], privilege) {
		g[object] = append(g[object], privilege)
	}
}

// on adds privileges on a table, or on the database if table is empty. It skips a name that no
// table can have, because the server would reject the grant.
func (g grants) on(database, table string, p grant.Privilege) {
	if utf8.RuneCountInString(table) > 64 || strings.HasSuffix(table, " ") ||
		strings.ContainsFunc(table, func(r rune) bool { return r < ' ' || r >= utf8.RuneError }) {
		return
	}
	object := value.Ident(database) + "." + value.Ident(table)
	if table == "" {
		object = wholeDatabase(database)
	}
	for _, name := range p.Names() {
		g.add(name, object)
	}
}

func wholeDatabase(name string) string { return "`" + flavor.GrantPattern(name) + "`.*" }

func (g grants) execute(procedure string) { g.add("EXECUTE", procedureObject(procedure)) }

func procedureObject(name string) string {
	return "PROCEDURE `" + strings.Replace(name, ".", "`.`", 1) + "`"
}

var grantPattern = regexp.MustCompile(
	"(?s)^GRANT ([A-Z_, ]+?) ON ((?:[A-Z ]+ )?(?:[*.]|`(?:[^`]|``)*`)+) TO .*?( WITH GRANT OPTION)?$")

// allPrivileges stays in parsed grants if it covers more than Pelorus ever grants.
const allPrivileges = "ALL PRIVILEGES"

// parseGrants reads GRANT statements. It ignores those for roles, proxies and columns.
func parseGrants(statements []string) grants {
	g := grants{}
	for _, s := range statements {
		m := grantPattern.FindStringSubmatch(s)
		if m == nil {
			continue
		}
		names := strings.Split(m[1], ",")
		switch {
		case m[1] == "USAGE":
			names = nil
		case m[1] != allPrivileges || m[2] == "*.*":
		case strings.HasSuffix(m[2], ".*"):
			names = grant.DatabaseLevel.Names()
		default:
			names = grant.TableLevel.Names()
		}
		for _, name := range append(names, strings.TrimPrefix(m[3], " WITH ")) {
			g.add(strings.TrimSpace(name), m[2])
		}
	}
	return g
}

// beyond returns "PRIVILEGES ON OBJECT" for each object on which g has more than other.
func (g grants) beyond(other grants) (out []string) {
	for _, object := range slices.Sorted(maps.Keys(g)) {
		names := slices.DeleteFunc(slices.Clone(g[object]), func(name string) bool {
			return slices.Contains(other[object], name) || slices.Contains(other[object], allPrivileges)
		})
		if len(names) > 0 {
			out = append(out, strings.Join(names, ", ")+" ON "+object)
		}
	}
	return out
}

// grantChanges returns the statements that give a its grants. A privilege that it keeps is never
// revoked in between, because its sessions and stored code are running.
func (a *account) grantChanges(have grants) (statements []string) {
	if !a.internal && !a.keepGrants {
		for _, s := range have.beyond(a.grants) {
			statements = append(statements, "REVOKE "+s+" FROM "+a.sql())
		}
	}
	for _, s := range a.grants.beyond(have) {
		s = "GRANT " + s + " TO " + a.sql()
		if a.internal && a.Role == flavor.RoleDBA {
			s += " WITH GRANT OPTION"
		}
		statements = append(statements, s)
	}
	return statements
}
