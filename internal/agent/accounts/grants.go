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

// grants maps objects, as SHOW GRANTS prints them, to the names of privileges. A privilege on a
// column is under its table, with a name such as "SELECT (`a`)".
type grants map[string][]string

func (g grants) add(privilege, object string) {
	if privilege != "" && !slices.Contains(g[object], privilege) {
		g[object] = append(g[object], privilege)
	}
}

// on adds privileges on a table, or on the database if table is empty. It skips a name that no
// table can have, because the server would reject the grant.
func (g grants) on(database, table string, p grant.Privilege) {
	if !isValidName(table) {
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

func isValidName(name string) bool {
	return utf8.RuneCountInString(name) <= 64 && !strings.HasSuffix(name, " ") &&
		!strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r >= utf8.RuneError })
}

// onObject is like on for any object, whose own database it ignores.
func (g grants) onObject(database string, o grant.Object, p grant.Privilege) {
	if !o.IsNarrow() {
		g.on(database, o.Table, p)
		return
	}
	if !isValidName(o.Table) || !isValidName(o.Column) || strings.Contains(o.Column, "`") {
		return
	}
	o.Database = database
	for _, name := range p.Names() {
		g.add(o.List(grant.Named(name)), o.String())
	}
}

// splitColumn splits the name of a privilege in grants. column is empty unless it is on a column.
func splitColumn(name string) (privilege, column string) {
	privilege, column, _ = strings.Cut(name, " (`")
	return privilege, strings.TrimSuffix(column, "`)")
}

func wholeDatabase(name string) string { return "`" + flavor.GrantPattern(name) + "`.*" }

func (g grants) execute(procedure string) { g.add("EXECUTE", procedureObject(procedure)) }

func procedureObject(name string) string {
	return "PROCEDURE `" + strings.Replace(name, ".", "`.`", 1) + "`"
}

// columnList matches the columns of a privilege. Older servers do not quote them.
const columnList = "\\((?:`[^`]*`|[^`)])*\\)"

var (
	privilegePattern = regexp.MustCompile("([A-Z_][A-Z_ ]*)(" + columnList + ")?")
	columnPattern    = regexp.MustCompile("`[^`]*`|[^`(), ]+")
)

// splitPrivileges returns the names in the privilege list of a GRANT statement.
func splitPrivileges(list string) (names []string) {
	for _, m := range privilegePattern.FindAllStringSubmatch(list, -1) {
		name := strings.TrimSpace(m[1])
		if m[2] == "" {
			names = append(names, name)
		}
		for _, column := range columnPattern.FindAllString(m[2], -1) {
			names = append(names, name+" (`"+grant.Fold(strings.Trim(column, "`"))+"`)")
		}
	}
	return names
}

var grantPattern = regexp.MustCompile(
	"(?s)^GRANT ((?:[A-Z_, ]|" + columnList + ")+?) ON " +
		"((?:[A-Z ]+ )?(?:[*.]|`(?:[^`]|``)*`)+) TO .*?( WITH GRANT OPTION)?$")

// allPrivileges stays in parsed grants if it covers more than Pelorus ever grants.
const allPrivileges = "ALL PRIVILEGES"

// parseGrants reads GRANT statements. It ignores those for roles and proxies.
func parseGrants(statements []string) grants {
	g := grants{}
	for _, s := range statements {
		m := grantPattern.FindStringSubmatch(s)
		if m == nil {
			continue
		}
		names := splitPrivileges(m[1])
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

// beyond returns "PRIVILEGES ON OBJECT" for each object on which g has more than other. Each column
// has its own entry, because a server refuses the whole statement if it lacks one.
func (g grants) beyond(other grants) (out []string) {
	for _, object := range slices.Sorted(maps.Keys(g)) {
		names := slices.DeleteFunc(slices.Clone(g[object]), func(name string) bool {
			return slices.Contains(other[object], name) || slices.Contains(other[object], allPrivileges)
		})
		var whole []string
		for _, name := range names {
			if _, column := splitColumn(name); column != "" {
				out = append(out, name+" ON "+object)
			} else {
				whole = append(whole, name)
			}
		}
		// This follows the columns, because a REVOKE on a table also removes their privileges.
		if len(whole) > 0 {
			out = append(out, strings.Join(whole, ", ")+" ON "+object)
		}
	}
	return out
}

// afterRevoking returns g without the privileges on columns that a server removes along with the
// same privilege on their table, when that is revoked because wanted lacks it.
func (g grants) afterRevoking(wanted grants) grants {
	out := grants{}
	for object, names := range g {
		out[object] = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			privilege, column := splitColumn(name)
			return column != "" && slices.Contains(names, privilege) && !slices.Contains(wanted[object], privilege)
		})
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
		have = have.afterRevoking(a.grants)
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
