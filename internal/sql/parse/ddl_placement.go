package parse

import (
	"bytes"
	"slices"
)

// PlacementComment starts a comment that servers skip, because no server has that version, and
// that the command-line clients keep. SHARD BY, KEYSPACE and SHARDING may be written in it.
//
// The lexer skips it too, so that it never disagrees with a server about the tables of a statement.
// Only the DDL that can have those clauses looks inside.
const PlacementComment = "/*!999999"

// ShardBy is the SHARD BY clause of CREATE TABLE or ALTER TABLE. Without Columns and Reference, it
// is SHARD BY NONE.
type ShardBy struct {
	Span
	Columns   []Ident
	Using     []Ident // types of vindexes: none, one for all columns, or one for each
	Reference bool
}

// shardBy parses a SHARD BY clause into d, and reports whether one came next.
func (p *parser) shardBy(d *DDLStmt) bool {
	if !p.atWords("SHARD", "BY") {
		return false
	}
	if d.ShardBy != nil {
		p.failWith("a second SHARD BY")
		return false
	}
	x := p.shardByClause()
	d.ShardBy = []*ShardBy{x}
	d.PlacementSpans = append(d.PlacementSpans, x.Span)
	return true
}

// furtherShardBy parses the rest of ALTER TABLE a SHARD BY ..., b SHARD BY ..., if that follows the
// first clause. Such a statement has no other clauses, and all its tables are in one database.
func (p *parser) furtherShardBy(d *DDLStmt) {
	var table TableName
	nextTable := func() {
		p.expect(",")
		table = p.objectName()
		if !p.atWords("SHARD", "BY") {
			p.fail()
		}
	}
	for len(d.Clauses) == 0 && p.attempt(nextTable) {
		if table.Schema.Name != d.Tables[0].Schema.Name {
			p.failWith("name the same database for all tables of SHARD BY, or for none")
			return
		}
		x := p.shardByClause()
		d.Tables = append(d.Tables, table)
		d.ShardBy = append(d.ShardBy, x)
		d.PlacementSpans[0].End = x.End
	}
	if len(d.ShardBy) > 1 && !p.atStatementEnd() {
		p.failWith("SHARD BY of several tables allows no other clause")
	}
}

func (p *parser) shardByClause() *ShardBy {
	start := p.start()
	p.words("SHARD", "BY")
	x := &ShardBy{}
	switch {
	case p.words("NONE"):
	case p.words("REFERENCE"):
		x.Reference = true
	default:
		x.Columns = p.nameList()
		hasTypes := p.accept("USING")
		if hasTypes && p.is("(") {
			x.Using = p.nameList()
		} else if hasTypes {
			x.Using = []Ident{p.identAfterDot()}
		}
	}
	x.Span = p.from(start)
	return x
}

// databasePlacement parses KEYSPACE or SHARDING into d, and reports whether one came next.
func (p *parser) databasePlacement(d *DDLStmt) bool {
	start := p.start()
	switch {
	case d.Verb == "CREATE" && p.words("KEYSPACE"):
		p.accept("=")
		if p.tok().kind == kindString {
			d.Keyspace = p.value(p.next())
		} else {
			d.Keyspace = p.identAfterDot().Name
		}
	case p.words("SHARDING"):
		p.accept("=")
		d.Sharding = p.expectPhrase("MANUAL", "AUTO")
	default:
		return false
	}
	d.PlacementSpans = append(d.PlacementSpans, p.from(start))
	return true
}

// placementComments parses the clauses in the placement comments of a statement, which starts at
// token first and has been consumed.
func (p *parser) placementComments(d *DDLStmt, first int) {
	defines := d.Verb == "CREATE" || d.Verb == "ALTER"
	isPlaced := d.Object == "TABLE" || d.Object == "DATABASE"
	if !defines || !isPlaced {
		return
	}
	for i := first; i < p.i && p.err == nil; i++ {
		// Between two tokens there are only white space, comments and the ends of executable ones.
		for at := int(p.toks[i].end); at < int(p.toks[i+1].start); {
			end, what := comment(p.src, at, &p.mode)
			if what == commentIgnore && bytes.HasPrefix(p.src[at:], []byte(PlacementComment)) {
				p.placementComment(d, Span{at, end})
			}
			at = max(end, at+1)
			// In */ followed by *, the slash does not start a comment.
			if what == commentNone && p.src[end] == '*' {
				at++
			}
		}
	}
}

func (p *parser) placementComment(d *DDLStmt, whole Span) {
	inner := &parser{src: p.src[:whole.End-len("*/")], mode: p.mode, headerOnly: true}
	inner.tokenize(whole.Start + len(PlacementComment))
	clause := inner.shardBy
	if d.Object == "DATABASE" {
		clause = inner.databasePlacement
	}
	outside := d.PlacementSpans
	for clause(d) {
	}
	if inner.i == 0 && inner.err == nil {
		return // users also disable text with such a comment
	}
	// Ignoring a misspelled clause would silently create an unsharded table.
	if !inner.atEnd() {
		inner.fail()
	}
	if inner.err != nil {
		p.fail()
		p.err = syntaxError(p.src, inner.err.Pos)
		return
	}
	at := 0
	for at < len(outside) && outside[at].Start < whole.Start {
		at++
	}
	d.PlacementSpans = slices.Insert(slices.Clip(outside), at, whole)
	p.commentEnd = whole.End
}
