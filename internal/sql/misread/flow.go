package misread

// This file follows the control flow of a body, and keeps the facts that hold on every path to each
// statement.

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// maxSteps limits the work for one body, because loops and handlers are walked more than once.
const maxSteps = 1_000_000

type factKind uint8

const (
	// isSteady says that the settings are still those under which the body was parsed.
	isSteady factKind = iota
	// isFresh says that this body has prepared the named statement under the current settings.
	isFresh
	// isHarmless says that a variable has a text that MariaDB parses and runs under the same
	// settings. isExtensible adds that the same is true after anything has been appended.
	isHarmless
	isExtensible
)

// fact is about a prepared statement or a user variable if it has a name, or about a local one.
type fact struct {
	kind  factKind
	name  string
	local *program.Variable
}

var steady = fact{kind: isSteady}

func (f fact) isAboutVariable() bool { return f.kind == isHarmless || f.kind == isExtensible }

func (f fact) isAboutUserVariable() bool { return f.isAboutVariable() && f.local == nil }

type facts map[fact]bool

func (fs facts) intersect(other facts) {
	maps.DeleteFunc(fs, func(f fact, _ bool) bool { return !other[f] })
}

type walker struct {
	mode        parse.Mode
	hasOwnSpace bool
	steps       *int
	// facts hold before the next statement. kept has those that have held ever since the start of
	// the innermost block or loop, which a jump or an error can leave at any statement.
	facts, kept facts
	// handlers are the CONTINUE handlers in scope. Each can run after any statement.
	handlers []*program.Handler
	fault    fault
}

func (w *walker) refuse(f fault) { w.fault = cmp.Or(w.fault, f) }

func (w *walker) forget(isLost func(fact) bool) {
	maps.DeleteFunc(w.facts, func(f fact, _ bool) bool { return isLost(f) })
	w.kept.intersect(w.facts)
}

func (w *walker) learn(f fact) {
	if w.survivesHandlers(f) {
		w.facts[f] = true
	}
}

func (w *walker) survivesHandlers(f fact) bool {
	return !slices.ContainsFunc(w.handlers, func(h *program.Handler) bool {
		trial := walker{mode: w.mode, steps: w.steps, facts: facts{f: true}, kept: facts{f: true}}
		trial.statement(h.Body)
		return !trial.kept[f] || *w.steps > maxSteps
	})
}

func (w *walker) statement(stmt program.Stmt) {
	*w.steps += 1 + len(w.facts)
	if *w.steps > maxSteps {
		w.refuse(unreadable)
		return
	}
	switch x := stmt.(type) {
	case program.List:
		for _, inner := range x {
			w.statement(inner)
		}
	case *program.Block:
		w.enclose(func() { w.block(x) })
	case *program.Loop:
		w.loop(func() {
			w.evaluate(x.While)
			w.statement(x.Body)
			w.evaluate(x.Until)
		})
	case *program.CursorLoop:
		w.statement(x.Open)
		w.loop(func() { w.statement(program.List{x.Fetch, x.Body}) })
	case *program.If:
		w.conditional(x)
	case *program.Assign:
		w.assign(fact{local: x.Variable}, x.Value, x.Value.Expr())
	case *program.Plain:
		w.plain(x.SQL, x.Tree)
	case *program.Fetch:
		w.forget(func(f fact) bool { return f.isAboutUserVariable() || slices.Contains(x.Into, f.local) })
	case *program.SelectInto:
		w.receive(x.Into...)
	case *program.GetDiagnostics:
		for _, item := range x.Items {
			w.receive(item.Target)
		}
	case *program.Jump, *program.Close:
	default: // OPEN, SIGNAL and RETURN can call functions
		w.forget(fact.isAboutUserVariable)
	}
}

// receive forgets the variables of a statement that assigns them and may call functions.
func (w *walker) receive(targets ...program.Target) {
	w.forget(func(f fact) bool {
		return f.isAboutUserVariable() || f.local != nil && slices.Contains(targets, program.Target{Variable: f.local})
	})
}

// enclose walks statements that can be left at any point, and so establish no fact.
func (w *walker) enclose(walk func()) {
	outer := w.kept
	w.kept = maps.Clone(w.facts)
	walk()
	w.facts, w.kept = w.kept, outer
	w.kept.intersect(w.facts)
}

// loop walks a round until it starts with the facts that the previous one has left.
func (w *walker) loop(round func()) {
	for before := -1; before != len(w.facts); {
		before = len(w.facts)
		w.enclose(round)
	}
}

func (w *walker) block(b *program.Block) {
	outer := w.handlers
	defer func() { w.handlers = outer }()
	for _, d := range b.Declarations {
		for _, v := range d.Variables {
			var value parse.Expr
			if d.Default != nil {
				value = d.Default.Expr()
			}
			w.assign(fact{local: v}, d.Default, value)
		}
	}
	for _, h := range b.Handlers {
		inner := *w
		inner.facts, inner.kept, inner.handlers = facts{}, facts{}, outer
		inner.statement(h.Body)
		w.fault = inner.fault
		if !h.Exits {
			w.handlers = append(slices.Clip(w.handlers), h)
		}
	}
	w.forget(func(f fact) bool { return !w.survivesHandlers(f) })
	w.statement(b.Body)
	if slices.ContainsFunc(b.Handlers, func(h *program.Handler) bool { return h.Exits }) {
		w.forget(func(fact) bool { return true })
	}
}

func (w *walker) conditional(x *program.If) {
	w.evaluate(x.Operand)
	bodies := []program.List{x.Else}
	maySkip := w.mayFailAndContinue(x.Operand)
	for _, branch := range x.Branches {
		w.evaluate(branch.Condition)
		bodies = append(bodies, branch.Body)
		maySkip = maySkip || w.mayFailAndContinue(branch.Condition)
	}
	if maySkip {
		bodies = append(bodies, nil)
	}
	before := w.facts
	var after facts
	for _, body := range bodies {
		w.facts = maps.Clone(before)
		w.statement(body)
		if after == nil {
			after = w.facts
		}
		after.intersect(w.facts)
	}
	w.facts = after
}

// mayFailAndContinue reports whether the next statement may run although s, which may be nil, has
// failed. Only a function or a query can raise NOT FOUND.
func (w *walker) mayFailAndContinue(s *program.SQL) bool {
	catchesErrors := func(h *program.Handler) bool {
		return slices.ContainsFunc(h.Conditions, func(m program.Match) bool {
			return m.Class != program.NotFound && m.State != "02000"
		})
	}
	if s == nil || len(w.handlers) == 0 {
		return false
	}
	return w.mayRunCode(s.Tree) || slices.ContainsFunc(w.handlers, catchesErrors)
}

// evaluate accounts for the expressions in s, which may be nil.
func (w *walker) evaluate(s *program.SQL) {
	if s != nil && w.mayRunCode(s.Tree) {
		w.forget(fact.isAboutUserVariable)
	}
}

// mayRunCode reports whether the expressions of a statement may assign a user variable, themselves
// or through a function or a view.
func (w *walker) mayRunCode(tree parse.Statement) (found bool) {
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef, *parse.TableStmt, *parse.RawExpr:
			found = true
		case *parse.FuncCall:
			found = found || props.IsStored(x, w.mode)
		case *parse.Binary:
			found = found || x.Op == ":="
		}
		return !found
	})
	return found
}

// plain accounts for tree, which is s or the statement after its SET STATEMENT.
func (w *walker) plain(s *program.SQL, tree parse.Statement) {
	switch x := tree.(type) {
	case *parse.SetStmt:
		w.set(s, x)
	case *parse.PrepareStmt:
		w.evaluate(s)
		w.checkText(w.preparedText(s, x))
		// Servers ignore accents in the name, so such a name could replace any other statement.
		if isASCII(x.Name.Name) {
			w.learn(fact{kind: isFresh, name: strings.ToLower(x.Name.Name)})
		}
	case *parse.ExecuteStmt:
		executed := fact{kind: isFresh, name: strings.ToLower(x.Name.Name)}
		w.evaluate(s)
		if x.Immediate != nil {
			w.checkText(w.textOf(s, x.Immediate))
		} else if !w.facts[executed] {
			w.refuse(staleExecute)
		}
		// The text may be a SET or a CALL. If it is, running it again logs nothing.
		w.forget(func(f fact) bool {
			isUntouched := f.local != nil && !mentions(s, f.local)
			return f != executed && !isUntouched
		})
	case *parse.CallStmt:
		// A server restores the settings when a procedure ends, but keeps what that has prepared.
		w.forget(func(f fact) bool {
			isUntouched := f.local != nil && !mentions(s, f.local)
			return f != steady && !isUntouched
		})
	case *parse.DeallocateStmt, *parse.TxnStmt:
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt, *parse.DoStmt, *parse.ShowStmt:
		w.forget(fact.isAboutUserVariable)
	case *parse.DDLStmt:
		w.checkLogged(s)
		w.forget(fact.isAboutUserVariable)
	default:
		w.checkLogged(s)
		w.forget(func(fact) bool { return true })
	}
}

func mentions(s *program.SQL, v *program.Variable) bool {
	return slices.ContainsFunc(s.Refs, func(r program.Ref) bool { return r.Variable == v })
}

// checkLogged examines a statement of the body that a server may log as it is written.
func (w *walker) checkLogged(s *program.SQL) {
	tokens := parse.Lexemes(s.Text, w.mode)
	if !w.facts[steady] && (w.hasOwnSpace || isAmbiguous(tokens, s.Text)) {
		w.refuse(ambiguousDDL)
	}
	// It would be the body of other code, which no gateway sees when that is defined.
	if x, isDDL := s.Tree.(*parse.DDLStmt); isDDL && x.Stored != nil && x.Object != "VIEW" {
		if tokens.Has(dynamicVerbs...) || isAmbiguous(tokens, s.Text) {
			w.refuse(unreadable)
		}
	}
}

func (w *walker) set(s *program.SQL, x *parse.SetStmt) {
	changesSettings := slices.ContainsFunc(x.Items, assignsSetting)
	switch x.Special {
	case "", "TRANSACTION", "STATEMENT":
	default:
		changesSettings = true
	}
	if changesSettings {
		w.forget(func(f fact) bool { return !f.isAboutVariable() })
	}
	assignsOneVariable := x.Special == "" && len(x.Items) == 1
	switch {
	case x.Body != nil:
		w.plain(&program.SQL{Text: s.Text, Tree: x.Body, Refs: s.Refs}, x.Body)
		w.forget(func(fact) bool { return true }) // the end of the statement changes settings again
	case assignsOneVariable && x.Items[0].Var.System:
		w.evaluate(s)
	case assignsOneVariable && isASCII(x.Items[0].Var.Name):
		w.assign(fact{name: strings.ToLower(x.Items[0].Var.Name)}, s, x.Items[0].Value)
	default:
		w.forget(fact.isAboutUserVariable)
	}
}

// assign accounts for giving a variable the value, which is part of s. Both are nil for NULL.
func (w *walker) assign(variable fact, s *program.SQL, value parse.Expr) {
	w.evaluate(s)
	text := w.textOf(s, value)
	// A local variable can cut off the first words. The rest is an error, unless it is extended.
	text.extensible = text.extensible && variable.local == nil
	for kind, holds := range map[factKind]bool{isHarmless: text.harmless, isExtensible: text.extensible} {
		variable.kind = kind
		if !holds {
			w.forget(func(f fact) bool { return f == variable })
		} else if !w.mayFailAndContinue(s) {
			w.learn(variable)
		}
	}
}
