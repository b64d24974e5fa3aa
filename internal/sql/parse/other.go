package parse

import (
	"slices"
	"strings"
)

// otherVerbList lists the leading keywords of statements that are parsed as OtherStmt.
var otherVerbList = strings.Fields(
	"HANDLER XA FLUSH GRANT REVOKE RESET PURGE CHANGE STOP START BINLOG CACHE CLONE HELP INSTALL UNINSTALL SIGNAL " +
		"RESIGNAL GET IMPORT SHUTDOWN RESTART BACKUP LOAD LOCK UNLOCK BEGIN IF WHILE LOOP CASE REPEAT FOR " +
		"DECLARE OPEN " +
		"CLOSE FETCH RETURN LEAVE ITERATE")

// other parses an OtherStmt, recording its leading keywords and recognizable table names.
func (p *parser) other() Statement {
	start := p.start()
	s := &OtherStmt{}
	first := p.tok().word
	if first == "" || !slices.Contains(otherVerbList, first) {
		p.fail()
		return s
	}
	for i := 0; i < 3 && p.ahead(i).kind == kindIdent; i++ {
		s.Words = append(s.Words, p.upper(p.ahead(i)))
	}
	compound := isOneOf(first, "BEGIN", "IF", "WHILE", "LOOP", "CASE", "REPEAT", "FOR")
	if first == "HANDLER" {
		p.next()
		s.Tables = []TableName{p.tableName()}
	}
	for !compound && !p.atStatementEnd() {
		introducesName := p.oneOf("TABLE", "TABLES", "ON") && nameAt(p.ahead(1))
		// GRANT also has ON db.*, ON FUNCTION f and ON PACKAGE p.
		isOtherObject := p.isAhead(3, "*") || isOneOf(p.ahead(1).word, "FUNCTION", "PACKAGE")
		p.skipOne()
		if introducesName && !isOtherObject {
			s.Tables = append(s.Tables, p.tableNames()...)
		}
	}
	if compound {
		p.skipBody()
	}
	s.Span = p.from(start)
	return s
}
