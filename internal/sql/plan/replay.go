package plan

import "github.com/pelorusdb/pelorus/internal/sql/parse"

// nondeterministicFuncs lists the functions whose result can differ on replay, even with the same
// rows, session and @@timestamp. The value is true if the function only generates a value, so any
// server can evaluate it in advance.
var nondeterministicFuncs = map[string]bool{
	"UUID": true, "UUID_SHORT": true, "UUID_V4": true, "UUID_V7": true, "SYS_GUID": true, "RAND": true,
	"RANDOM_BYTES": true, "SYSDATE": true,
	"LOAD_FILE": false, "NEXTVAL": false, "LASTVAL": false, "SETVAL": false,
	"GET_LOCK": false, "RELEASE_LOCK": false, "RELEASE_ALL_LOCKS": false, "IS_FREE_LOCK": false, "IS_USED_LOCK": false,
}

// isNondeterministic reports whether f is a nondeterministic call. RAND with a seed, such as
// RAND(3), is deterministic.
func isNondeterministic(f *parse.FuncCall) bool {
	_, ok := nondeterministicFuncs[f.Name]
	return ok && f.Schema.Name == "" && (f.Name != "RAND" || len(f.Args) == 0)
}

// replayUnsafeReason names the construct that could make a replay of the write on the same rows
// produce a different result. It returns "" if there is none. See volatilityOf for the effects of
// triggers and column defaults.
func replayUnsafeReason(stmt parse.Statement, env Env) string {
	found := ""
	record := func(what string) {
		if found == "" {
			found = what
		}
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			if isNondeterministic(x) {
				record(x.Name + "()")
			} else if isStored(x, env.Mode) && !env.repeatable(x) {
				record("the stored function " + x.Name)
			}
		case *parse.UpdateStmt:
			if x.Limit != nil {
				record("LIMIT")
			}
		case *parse.DeleteStmt:
			if x.Limit != nil {
				record("LIMIT")
			}
		case *parse.SelectStmt:
			if x.Limit != nil {
				record("LIMIT")
			}
		}
		return found == ""
	})
	return found
}

// hasOrderDependentKeys reports whether server-generated keys depend on the order in which a query
// returns rows.
func hasOrderDependentKeys(stmt parse.Statement) bool {
	ins, ok := stmt.(*parse.InsertStmt)
	return ok && ins.Query != nil
}

// NondeterministicCalls returns the nondeterministic calls in the rows of an INSERT that can be
// replaced by a precomputed value. Such a call has constant arguments and is evaluated exactly
// once.
func NondeterministicCalls(stmt parse.Statement) []*parse.FuncCall {
	ins, ok := stmt.(*parse.InsertStmt)
	if !ok {
		return nil
	}
	var out []*parse.FuncCall
	visit := func(e parse.Expr) {
		parse.Walk(e, func(n parse.Node) bool {
			f, ok := n.(*parse.FuncCall)
			if _, isQuery := n.(parse.Query); isQuery {
				return false
			}
			if ok && isNondeterministic(f) && nondeterministicFuncs[f.Name] && constantArgs(f) {
				out = append(out, f)
				return false
			}
			return true
		})
	}
	for _, row := range ins.Rows {
		for _, v := range row.Values {
			visit(v)
		}
	}
	for _, a := range ins.Set {
		visit(a.Value)
	}
	return out
}

func constantArgs(f *parse.FuncCall) bool {
	for _, a := range f.Args {
		if _, ok := a.(*parse.Literal); !ok {
			return false
		}
	}
	return true
}
