package variables

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// One server computes a session's new sql_mode, and all others then get it. The checks in this file
// keep a stolen host from choosing how those read the client's strings, or from making them
// lenient.

// dropsEscapes reports whether the client's own text of a value has NO_BACKSLASH_ESCAPES.
func (v *Variables) dropsEscapes(e parse.Expr, sql []byte) bool {
	var text string
	switch x := e.(type) {
	case *parse.Literal, *parse.ColumnRef:
		text = string(e.Range().Text(sql))
	case *parse.Variable:
		if known := v.load(x.Name); !x.System && known.protocolType == 0 { // no server has supplied it
			text = known.literal
		}
	case *parse.Paren:
		return v.dropsEscapes(x.Expr, sql)
	case *parse.Collate:
		return v.dropsEscapes(x.Expr, sql)
	case *parse.FuncCall:
		joins := x.Name == "CONCAT" || x.Name == "CONCAT_WS"
		return joins && slices.ContainsFunc(x.Args, func(arg parse.Expr) bool { return v.dropsEscapes(arg, sql) })
	}
	modes, _ := v.modesIn(text)
	return parse.Mode{}.WithSQLMode(modes).NoBackslashEscapes
}

// modesIn returns the list of modes in the SQL text of a constant. isList is false for a number and
// for DEFAULT, which is "".
func (v *Variables) modesIn(constant string) (modes string, isList bool) {
	if strings.HasSuffix(constant, "'") || strings.HasSuffix(constant, `"`) {
		return strings.ToUpper(rewrite.Unquote(constant, v.back.Mode)), true
	}
	isWord := constant != "" && (constant[0] < '0' || constant[0] > '9')
	return strings.ToUpper(strings.Trim(constant, "`")), isWord
}

// checkReportedMode returns an error unless a session may take the sql_mode that a server has
// reported for the SQL text of a constant.
func (v *Variables) checkReportedMode(assigned, reported string) error {
	// Many drivers always escape with backslashes. This flag would turn their strings into code.
	syntax := parse.Mode{}.WithSQLMode(reported)
	v.mayDropEscapes = v.mayDropEscapes || v.back.Mode.NoBackslashEscapes
	if syntax.NoBackslashEscapes && !v.mayDropEscapes {
		return errcode.New(errcode.SettingRefused, "of an sql_mode with NO_BACKSLASH_ESCAPES that a server computes",
			"assign a constant, or add that mode with CONCAT")
	}
	modes, isList := v.modesIn(assigned)
	if !isList {
		return nil
	}
	// A server adds the modes that others imply, but removes none.
	isLost := func(mode string) bool {
		return slices.Contains(strings.Split(modes, ","), mode) && !slices.Contains(strings.Split(reported, ","), mode)
	}
	isLessStrict := slices.ContainsFunc([]string{"TRADITIONAL", "STRICT_TRANS_TABLES", "STRICT_ALL_TABLES"}, isLost)
	if isLessStrict || syntax != (parse.Mode{}).WithSQLMode(modes) {
		return errcode.New(errcode.BadVariableValue, "sql_mode", modes+" (a server reports another; check its host)")
	}
	return nil
}
