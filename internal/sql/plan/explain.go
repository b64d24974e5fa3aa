package plan

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Explain formats the plan for display, with one line per node and two spaces of indentation per
// level.
func (p *Plan) Explain() string {
	var s strings.Builder
	fmt.Fprintf(&s, "%s: %s (%s)\n", p.Class, p.Type(), p.Reason)
	if len(p.Tables) > 0 {
		fmt.Fprintf(&s, "tables: %s\n", strings.Join(p.Tables, ", "))
	}
	if p.Fast != nil {
		s.WriteString(p.Fast.line() + "\n")
	}
	if p.Shortcut != nil {
		fmt.Fprintf(&s, "the whole statement on one shard if %s names only one; otherwise:\n", p.Shortcut.Search)
	}
	if p.Root != nil {
		explainOp(&s, p.Root, 0)
	}
	if p.LocksCopies {
		s.WriteString("then the same locks on the other copies of reference tables\n")
	}
	if len(p.Guards) > 0 {
		// A statement with other values in these places is planned again.
		texts := make([]string, 0, len(p.Guards))
		for _, g := range p.Guards {
			texts = append(texts, "the "+ordinal(g.Slot)+" value is "+g.Text)
		}
		fmt.Fprintf(&s, "reusable while %s\n", strings.Join(texts, ", "))
	}
	return s.String()
}

func explainOp(s *strings.Builder, o Op, depth int) {
	if g, ok := o.(*Gather); ok && g.Preferred != nil {
		o = g.Preferred
	}
	s.WriteString(strings.Repeat("  ", depth) + o.line() + "\n")
	for _, in := range o.Inputs() {
		explainOp(s, in, depth+1)
	}
}

func (f *Fast) line() string {
	out := "one shard of " + f.Database
	switch f.Kind {
	case Unsharded:
		out = "the shard of " + f.Database
	case AnyShard:
		out = "any shard of " + f.Database
		if f.Database == "" {
			out = "any shard"
		}
	case ByValue:
		out = "shard of " + f.Database + " by " + vindexName(f) + refNames(f.Refs())
	case Pinned:
		out = fmt.Sprintf("shard of %s with keyspace id %x", f.Database, f.ID)
	case OneShard:
		out = "shard " + f.Database + "/" + f.Shard
	}
	if f.Rewrite != nil {
		out += ": " + f.Rewrite.String()
	}
	return out
}

func vindexName(f *Fast) string {
	if f.Vindex != nil {
		return f.Vindex.Name()
	}
	return f.Multi.Name()
}

// refNames describes where a statement has the values.
func refNames(refs []ValueRef) string {
	names := make([]string, 0, len(refs))
	for _, ref := range refs {
		switch {
		case ref.Const != nil && ref.Const.Raw == nil:
			names = append(names, "NULL")
		case ref.Const != nil:
			names = append(names, string(ref.Const.Raw))
		case ref.Param >= 0:
			names = append(names, ordinal(ref.Param)+" parameter")
		case ref.Negate:
			names = append(names, "negated "+ordinal(ref.Slot)+" value")
		default:
			// A plan serves all statements with one fingerprint, so it knows only the position.
			names = append(names, ordinal(ref.Slot)+" value")
		}
		if ref.Encoding != Plain {
			names[len(names)-1] = ref.Encoding.String() + " of " + names[len(names)-1]
		}
	}
	return "(" + strings.Join(names, ", ") + ")"
}

// ordinal returns "1st" for the index 0, and so on.
func ordinal(index int) string {
	n := index + 1
	suffix := "th"
	if isTeen := n%100/10 == 1; !isTeen {
		suffix = cmp.Or(map[int]string{1: "st", 2: "nd", 3: "rd"}[n%10], suffix)
	}
	return strconv.Itoa(n) + suffix
}

func (d *Dest) String() string {
	switch d.Kind {
	case DestAll:
		return "all shards"
	case DestAny:
		return "any shard"
	case DestPinned:
		return fmt.Sprintf("keyspace id %x", d.ID)
	case DestOneShard:
		return "shard " + d.Shard
	case DestIndex:
		out := "by " + d.Search.String()
		for _, search := range d.Or {
			out += " or " + search.String()
		}
		return out
	case DestEachDatabase:
		return "one shard of each of " + strings.Join(d.Databases, ", ")
	}
	how := "by "
	if d.Kind == DestIn {
		how = "by each of "
	}
	if d.Lookup != nil {
		how += "lookup in " + d.Lookup.String() + " "
	}
	return how + d.Vindex.Name() + refNames(d.Values)
}

func (r *Route) line() string {
	out := "Route"
	if r.Write {
		out += " write"
	}
	if r.Lock {
		out += " lock"
	}
	if r.CountOnce {
		out += " same-on-each"
	}
	return fmt.Sprintf("%s %s %s: %s", out, r.Database, r.Dest.String(), r.Text)
}

func (c Column) String() string {
	if c == NoColumn {
		return "-"
	}
	return fmt.Sprintf("#%d", int(c))
}

func keyNames(keys []Key) string {
	names := make([]string, 0, len(keys))
	for _, k := range keys {
		n := cmp.Or(k.Name, k.Col.String())
		if k.Desc {
			n += " desc"
		}
		names = append(names, n)
	}
	return strings.Join(names, ", ")
}

func (m *Merge) line() string { return "Merge " + keyNames(m.Keys) }
func (d *Dedup) line() string { return "Dedup " + keyNames(d.Keys) }
func (s *Sort) line() string  { return "Sort " + keyNames(s.Keys) }
func (s *Strip) line() string { return fmt.Sprintf("Strip %d hidden", s.Hidden) }

func (l *Limit) line() string {
	out := fmt.Sprintf("Limit %d offset %d", l.Count, l.Offset)
	if l.CalcFound {
		out += " count-all"
	}
	return out
}

func (g *Group) line() string {
	out := "Group to one row"
	if len(g.Keys) > 0 {
		out = "Group by " + keyNames(g.Keys)
	}
	var aggregates []string
	for _, a := range g.Aggs {
		aggregates = append(aggregates, a.Name)
	}
	if len(aggregates) > 0 {
		out += ": " + strings.Join(aggregates, ", ")
	}
	return out
}

func (g *Gather) line() string {
	server := g.Database
	if g.Pinned != nil {
		server += fmt.Sprintf(" with keyspace id %x", g.Pinned)
	}
	return "Gather on " + server + ": " + g.Final.String()
}

func (t *GatherTable) line() string {
	var names []string
	for _, c := range t.Columns {
		names = append(names, c.Name)
	}
	out := fmt.Sprintf("Table %s for %s (%s)", tableLabel(t.Number), t.Label, cmp.Or(strings.Join(names, ", "), "*"))
	for _, p := range t.KeyFilters {
		out += "; key filter " + p.condition() + p.routing()
	}
	if t.Recursion != 0 {
		out += ", level by level"
	}
	return out
}

func (p *KeyFilter) condition() string {
	if len(p.Any) == 0 {
		return readable(p.Column + " " + p.Operator + " " + p.Source)
	}
	var branches []string
	for i := range p.Any {
		branches = append(branches, p.Any[i].condition())
	}
	if p.Otherwise != nil {
		branches = append(branches, p.Otherwise.String())
	}
	return strings.Join(branches, " OR ")
}

func (p *KeyFilter) routing() string {
	switch {
	case p.Vindex != nil:
		return " routed by " + p.Vindex.Name()
	case p.Search != nil:
		return " routed by " + p.Search.String()
	}
	return ""
}

func (j *Join) line() string {
	kind := "Join"
	if j.Outer {
		kind = "LeftJoin"
	}
	return kind + " on " + readable(j.On) + j.KeyFilter.routing()
}

var quotedName = regexp.MustCompile("`[^`]*`")

// readable puts SQL on one line and removes the quotes around simple names.
func readable(sql string) string {
	return quotedName.ReplaceAllStringFunc(strings.Join(strings.Fields(sql), " "), func(name string) string {
		if strings.ContainsAny(name, " (+-*/") {
			return name
		}
		return name[1 : len(name)-1]
	})
}

func (b *Broadcast) line() string {
	return "Broadcast to " + b.Database + ": " + b.Text.String()
}

func (l *Lines) line() string { return fmt.Sprintf("Lines %d", len(l.Text)) }

func (n *NextValue) line() string {
	return fmt.Sprintf("NextValue %d of %s", n.Count, n.Sequence)
}
