package variables

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/clientcharset"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// HandshakeNames converts the collation ID from a client's handshake into a clause for SetNames. It
// returns "" if pooled connections already use that collation. An ID that the server flavor does
// not know means utf8mb4_general_ci.
func HandshakeNames(id uint16, mariaDB bool) string {
	const generalUTF8MB4, newestUTF8MB4 = 45, 255
	if id == generalUTF8MB4 || id == 0 {
		return ""
	}
	if mariaDB && id == newestUTF8MB4 { // the default of MySQL's clients, which MariaDB 10 lacks
		return ""
	}
	flavor := gtid.MySQL
	if mariaDB {
		flavor = gtid.MariaDB
	}
	c, ok := value.CollationByID(flavor, id)
	if !ok || clientcharset.Check(c.Charset) != nil {
		return ""
	}
	if id == newestUTF8MB4 { // unknown to MySQL 5.7, and the default in later versions
		return "NAMES '" + c.Charset + "'"
	}
	return "NAMES '" + c.Charset + "' COLLATE '" + c.Name + "'"
}

// CheckHandshakeCharset rejects a client whose character set the gateway cannot parse. Substituting
// another one would allow SQL injection, because the client escapes strings for its own.
func CheckHandshakeCharset(id uint16, mariaDB bool) error {
	flavor := gtid.MySQL
	if mariaDB {
		flavor = gtid.MariaDB
	}
	if c, ok := value.CollationByID(flavor, id); ok {
		return clientcharset.Check(c.Charset)
	}
	return nil
}

// NamesClause converts SET NAMES or SET CHARACTER SET into a clause for SetNames. For the latter,
// the caller must also set collation_connection.
func NamesClause(st *parse.SetStmt) string {
	if len(st.Args) == 0 || strings.EqualFold(st.Args[0], "DEFAULT") {
		return ""
	}
	q := func(v string) string { return "'" + strings.NewReplacer("'", "", `\`, "").Replace(v) + "'" }
	c := "NAMES " + q(st.Args[0])
	if len(st.Args) > 1 && st.Args[1] != "" {
		c += " COLLATE " + q(st.Args[1])
	}
	return c
}

// ConstantText returns the SQL text of a value that needs no evaluation. DEFAULT yields "", and a
// bare word is returned unchanged. ok is false for other expressions and for text with a backslash.
// Settings are applied to connections under a different sql_mode than the session's, where such a
// string could end at a different position.
func ConstantText(e parse.Expr, sql []byte) (text string, ok bool) {
	switch v := e.(type) {
	case nil, *parse.Default:
		return "", true
	case *parse.Literal:
		text = string(v.Text(sql))
		return text, selfContained(text)
	case *parse.ColumnRef:
		text = string(v.Text(sql)) // a bare word: ON, utf8mb4, ANSI
		return text, selfContained(text)
	case *parse.Unary:
		if lit, ok := v.Expr.(*parse.Literal); ok && v.Op == "-" {
			text = "-" + string(lit.Text(sql))
			return text, selfContained(text)
		}
	}
	return "", false
}

// selfContained reports whether a constant ends at the same byte in any statement and SQL mode. The
// span of a constant can contain one end of an executable comment.
func selfContained(text string) bool {
	return !strings.Contains(text, `\`) && !strings.Contains(text, "/*") && !strings.Contains(text, "*/")
}

// CheckStatementSet rejects non-constant values in SET STATEMENT, because MariaDB 10.11 crashes
// when it prepares some of them. It accepts all other statements.
func CheckStatementSet(stmt parse.Statement) error {
	st, ok := stmt.(*parse.SetStmt)
	if !ok || st.Special != "STATEMENT" {
		return nil
	}
	// It would change the default database of a pooled connection, and not that of the session.
	if _, isUse := st.Body.(*parse.UseStmt); isUse {
		return errcode.New(errcode.Unsupported, "SET STATEMENT for USE", "send USE by itself")
	}
	if err := CheckStatementSet(st.Body); err != nil {
		return err
	}
	for i := range st.Items {
		e := st.Items[i].Value
		if u, ok := e.(*parse.Unary); ok {
			e = u.Expr
		}
		switch v := e.(type) {
		case nil, *parse.Literal, *parse.Default:
		case *parse.ColumnRef:
			switch strings.ToUpper(v.Name.Name) {
			case "ON", "OFF":
				continue
			}
			return errcode.New(errcode.BadVariableValue, st.Items[i].Var.Name,
				v.Name.Name+" (SET STATEMENT takes constants)")
		default:
			return errcode.New(errcode.BadVariableValue, st.Items[i].Var.Name,
				"an expression (SET STATEMENT takes constants)")
		}
	}
	return nil
}

// ParseBool parses the value of a boolean system variable as MySQL does.
func ParseBool(name, v string) (bool, error) {
	switch strings.ToUpper(strings.Trim(v, "'\"")) {
	case "1", "ON", "TRUE", "":
		return true, nil
	case "0", "OFF", "FALSE":
		return false, nil
	}
	return false, wire.Errorf(errno.WrongVariableValue, "Variable '%s' can't be set to the value of '%s'", name, v)
}

// SetTransaction applies the characteristics of SET SESSION TRANSACTION to the variables.
func (v *SystemVars) SetTransaction(characteristics []string, mariaDB bool) {
	prefix := "transaction_"
	if mariaDB {
		prefix = "tx_"
	}
	for _, c := range characteristics {
		switch c {
		case "READ ONLY":
			v.Set(prefix+"read_only", "1")
		case "READ WRITE":
			v.Set(prefix+"read_only", "0")
		default:
			level := strings.ReplaceAll(strings.TrimPrefix(c, "ISOLATION LEVEL "), " ", "-")
			v.Set(prefix+"isolation", "'"+level+"'")
		}
	}
}
