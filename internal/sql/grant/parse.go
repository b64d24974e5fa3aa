package grant

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const maxStatementBytes = 64 << 10

// Parse parses an account statement in the syntax of MySQL or MariaDB. self is the meaning of
// CURRENT_USER, and database completes unqualified objects. A clause that the gateway would not
// enforce is an error. Errors have errcode codes and never quote a password.
func Parse(src []byte, mode parse.Mode, self Name, database string) (*Statement, error) {
	if len(src) > maxStatementBytes {
		return nil, errcode.New(errcode.StatementLimit, "bytes in an account statement", maxStatementBytes)
	}
	if !parse.Tokenizes(src, mode) {
		return nil, errcode.New(errcode.SyntaxError, "cannot tokenize the statement")
	}
	p := &parser{src: src, tokens: parse.Lexemes(src, mode), self: self, database: database, mariaDB: mode.MariaDB}
	p.statement()
	for p.accept(";") {
	}
	if len(p.tokens) > 0 {
		p.fail("the end of the statement")
	}
	if p.err != nil {
		return nil, p.err
	}
	return &p.out, nil
}

// parser consumes tokens. After the first error it has none left, so loops end.
type parser struct {
	src      []byte
	tokens   []parse.Lexeme
	self     Name
	database string
	mariaDB  bool
	out      Statement
	err      error
}

func (p *parser) stop(err error) {
	if p.err == nil {
		p.err, p.tokens = err, nil
	}
}

func (p *parser) unsupported(what string) { p.stop(errcode.New(errcode.AccountManaged, what)) }

// unsupportedClauses are valid on a server.
var unsupportedClauses = []string{
	"DEFAULT ROLE", "PASSWORD EXPIRE", "PASSWORD HISTORY", "PASSWORD REUSE", "PASSWORD REQUIRE",
	"FAILED_LOGIN_ATTEMPTS", "PASSWORD_LOCK_TIME", "COMMENT", "ATTRIBUTE", "RANDOM PASSWORD", "TO RANDOM",
	"AND IDENTIFIED", "CIPHER", "ISSUER", "SUBJECT", "USING", "AS", "OR",
}

func (p *parser) fail(want string) {
	for _, clause := range unsupportedClauses {
		if p.accept(clause) {
			p.unsupported("the clause " + clause)
		}
	}
	p.stop(errcode.New(errcode.SyntaxError, fmt.Sprintf("expected %s at byte %d", want, p.peek().Start+1)))
}

func (p *parser) peek() parse.Lexeme {
	if len(p.tokens) == 0 {
		return parse.Lexeme{Span: parse.Span{Start: len(p.src), End: len(p.src)}}
	}
	return p.tokens[0]
}

func (p *parser) next() parse.Lexeme {
	t := p.peek()
	p.tokens = p.tokens[min(1, len(p.tokens)):]
	return t
}

// startsWith reports whether the next token begins with one of the bytes.
func (p *parser) startsWith(bytes string) bool {
	return len(p.tokens) > 0 && strings.IndexByte(bytes, p.src[p.peek().Start]) >= 0
}

// accept consumes the first of the phrases that comes next. Spaces separate a phrase's tokens.
func (p *parser) accept(phrases ...string) bool {
	for _, phrase := range phrases {
		words := strings.Fields(phrase)
		n := 0
		for n < min(len(words), len(p.tokens)) && p.tokens[n].Word == words[n] {
			n++
		}
		if n == len(words) {
			p.tokens = p.tokens[n:]
			return true
		}
	}
	return false
}

func (p *parser) expect(phrase string) {
	if !p.accept(phrase) {
		p.fail(phrase)
	}
}

func (p *parser) text() string {
	if !p.startsWith(`'"`) || p.peek().Name != "" {
		p.fail("a string")
	}
	return p.next().Value
}

func (p *parser) identifier() string {
	if p.peek().Name == "" {
		p.fail("a name")
	}
	return p.next().Name
}

func (p *parser) nameOrText() string {
	if p.peek().Name != "" {
		return p.next().Name
	}
	return p.text()
}

func (p *parser) number() uint32 {
	n, err := strconv.ParseUint(string(p.peek().Text(p.src)), 10, 31)
	if err != nil {
		p.fail("a number")
	}
	p.next()
	return uint32(n)
}

func (p *parser) account() Name {
	if p.accept("CURRENT_USER ( )", "CURRENT_USER", "USER ( )") {
		return p.self
	}
	n := Name{User: p.nameOrText(), Host: AnyHost}
	if p.startsWith("@") {
		n.Host = strings.ToLower(p.next().Variable)
	}
	return n
}

// targets parses a list of accounts. rest, if not nil, parses what follows each name.
func (p *parser) targets(rest func(*Target)) {
	for more := true; more; more = p.accept(",") {
		t := Target{Name: p.account()}
		if rest != nil {
			rest(&t)
		}
		p.out.Targets = append(p.out.Targets, t)
	}
}

// optionalFor parses [FOR account].
func (p *parser) optionalFor() {
	p.out.Targets = []Target{{Name: p.self}}
	if p.accept("FOR") {
		p.out.Targets[0].Name = p.account()
	}
}

func (p *parser) statement() {
	st := &p.out
	switch st.OrReplace = p.accept("CREATE OR REPLACE USER"); {
	case st.OrReplace, p.accept("CREATE USER"):
		st.Verb = VerbCreate
		st.Lenient = !st.OrReplace && p.accept("IF NOT EXISTS")
		p.targets(p.identified)
		if p.accept("DEFAULT ROLE") {
			p.roles()
		}
		p.options()
	case p.accept("ALTER USER"):
		st.Verb = VerbAlter
		st.Lenient = p.accept("IF EXISTS")
		p.targets(p.passwordChange)
		changesPassword := st.Targets[0].Credential != nil || st.Targets[0].DiscardOld
		if len(st.Targets) == 1 && !changesPassword && p.accept("DEFAULT ROLE") {
			st.Verb = VerbDefaultRole
			p.roleChoice()
			return
		}
		p.options()
	case p.accept("DROP USER"):
		st.Verb = VerbDrop
		st.Lenient = p.accept("IF EXISTS")
		p.targets(nil)
	case p.accept("RENAME USER"):
		st.Verb = VerbRename
		p.targets(func(t *Target) {
			p.expect("TO")
			t.NewName = p.account()
		})
	case p.accept("SET PASSWORD"):
		p.setPassword()
	case p.accept("GRANT"):
		if p.namesRoles("TO") {
			p.grantRoles()
			return
		}
		st.Verb = VerbGrant
		p.privileges("TO")
		if p.accept("WITH GRANT OPTION") {
			st.Privileges |= GrantOption
		}
		if p.accept("IDENTIFIED", "REQUIRE", "WITH") {
			p.unsupported("setting account properties with GRANT instead of CREATE USER or ALTER USER")
		}
	case p.accept("REVOKE"):
		st.Verb = VerbRevoke
		st.Lenient = p.accept("IF EXISTS")
		if p.accept("ALL PRIVILEGES , GRANT OPTION FROM", "ALL , GRANT OPTION FROM") {
			st.Verb = VerbRevokeAll
			st.RevokesRoles = p.mariaDB
			p.targets(nil)
		} else if p.namesRoles("FROM") {
			p.revokeRoles()
		} else {
			p.privileges("FROM")
		}
		st.IgnoreUnknown = p.accept("IGNORE UNKNOWN USER")
	case p.accept("SHOW GRANTS"):
		st.Verb = VerbShowGrants
		st.OfSession = p.peek().Word != "FOR"
		p.optionalFor()
		if p.accept("USING") {
			p.roles()
		}
	case p.accept("SHOW CREATE USER"):
		st.Verb = VerbShowCreate
		st.Targets = []Target{{Name: p.self}}
		if len(p.tokens) > 0 && !p.startsWith(";") {
			st.Targets[0].Name = p.account()
		}
	default:
		p.roleStatement()
	}
}

const nativePlugin = "mysql_native_password"

func (p *parser) setPassword() {
	p.out.Verb = VerbSetPassword
	p.optionalFor()
	p.expect("=")
	c := new(Credential)
	p.out.Targets[0].Credential = c
	if !p.passwordCall(c) {
		c.Secret = p.text()
		if p.mariaDB && c.Secret != "" { // MariaDB takes a hash here
			c.Plugin, c.Hashed = nativePlugin, true
		}
	}
	p.replace(c)
	c.Retain = p.accept("RETAIN CURRENT PASSWORD")
}

// passwordChange parses what follows an account's name in ALTER USER.
func (p *parser) passwordChange(t *Target) {
	p.identified(t)
	if t.Credential != nil {
		t.Credential.Retain = p.accept("RETAIN CURRENT PASSWORD")
	} else {
		t.DiscardOld = p.accept("DISCARD OLD PASSWORD")
	}
}

// passwordCall parses MariaDB's PASSWORD('text') if it comes next.
func (p *parser) passwordCall(c *Credential) bool {
	if !p.accept("PASSWORD (") {
		return false
	}
	c.Secret = p.text()
	p.expect(")")
	return true
}

func (p *parser) replace(c *Credential) {
	if p.accept("REPLACE") {
		c.Current = new(p.text())
	}
}

func (p *parser) identified(t *Target) {
	if !p.accept("IDENTIFIED") {
		return
	}
	c := new(Credential)
	t.Credential = c
	if p.accept("WITH", "VIA") {
		c.Plugin = strings.ToLower(p.nameOrText())
	}
	switch {
	case p.accept("BY PASSWORD"):
		c.Plugin = nativePlugin
		c.Secret = p.text()
		c.Hashed = true
	case p.accept("BY"):
		c.Secret = p.text()
		p.replace(c)
	case c.Plugin == "":
		p.fail("BY or WITH")
	case p.accept("AS", "USING") && !p.passwordCall(c):
		c.Secret = p.hash()
		c.Hashed = true
	}
}

func (p *parser) hash() string {
	digits, isHex := strings.CutPrefix(string(p.peek().Text(p.src)), "0x")
	if b, err := hex.DecodeString(digits); isHex && err == nil {
		p.next()
		return string(b)
	}
	return p.text()
}

// options parses the clauses that apply to all accounts of CREATE USER and ALTER USER. It accepts
// the neutral forms of unsupported clauses, which a server's SHOW CREATE USER prints.
func (p *parser) options() {
	for o := &p.out.Options; ; {
		switch word := p.peek().Word; {
		case p.accept("REQUIRE NONE"):
			o.Require = new("")
		case p.accept("REQUIRE"):
			o.Require = new(p.peek().Word)
			if !p.accept("SSL", "X509") {
				p.fail("NONE, SSL or X509")
			}
		case p.accept("ACCOUNT LOCK"):
			o.Locked = new(true)
		case p.accept("ACCOUNT UNLOCK"):
			o.Locked = new(false)
		case p.accept("MAX_USER_CONNECTIONS"):
			o.MaxConnections = new(p.number())
		case p.accept("MAX_QUERIES_PER_HOUR", "MAX_UPDATES_PER_HOUR", "MAX_CONNECTIONS_PER_HOUR", "MAX_STATEMENT_TIME"):
			if p.number() != 0 {
				p.unsupported(word)
			}
		case p.accept("WITH", "PASSWORD EXPIRE DEFAULT", "PASSWORD EXPIRE NEVER", "PASSWORD HISTORY DEFAULT",
			"PASSWORD REUSE INTERVAL DEFAULT", "PASSWORD REQUIRE CURRENT DEFAULT", "PASSWORD REQUIRE CURRENT OPTIONAL"):
		default:
			return
		}
	}
}

// SetPrivileges sets Privileges and Columns from a list such as "insert, select (a, b)". Object
// must be set. Errors have errcode codes.
func (st *Statement) SetPrivileges(list string) error {
	src := []byte(list + " ON")
	if len(src) > maxStatementBytes || !parse.Tokenizes(src, parse.Mode{}) {
		return errcode.New(errcode.SyntaxError, "cannot tokenize the privileges")
	}
	p := &parser{src: src, tokens: parse.Lexemes(src, parse.Mode{}), out: *st}
	p.resolve(p.privilegeList())
	if len(p.tokens) > 0 {
		p.fail("the end of the privileges")
	}
	*st = p.out
	return p.err
}

// privileges parses "privileges ON object", the preposition and the accounts.
func (p *parser) privileges(preposition string) {
	names, columns := p.privilegeList()
	p.object()
	p.resolve(names, columns)
	p.expect(preposition)
	p.targets(nil)
}

// privilegeList parses the privileges and the word ON. names has those that are not on columns.
func (p *parser) privilegeList() (names []string, columns []columnPrivilege) {
	names = []string{""}
	for p.err == nil && !p.accept("ON") {
		switch last := &names[len(names)-1]; {
		case p.accept(","):
			names = append(names, "")
		case p.accept("("):
			columns = append(columns, p.columns(*last)...)
			*last = "USAGE"
		case p.accept("PROXY"):
			p.unsupported("the privilege PROXY")
		default:
			*last += " " + p.identifier()
		}
	}
	return names, columns
}

// resolve applies the result of privilegeList to the statement's object.
func (p *parser) resolve(names []string, columns []columnPrivilege) {
	var err error
	on := p.out.Object
	if p.out.Privileges, err = Resolve(names, on); err != nil {
		p.stop(err)
	}
	if len(columns) > 0 && (on.Table == "" || on.Routine != "") {
		p.stop(errcode.New(errcode.BadAccountValue, "a list of columns needs a table after ON"))
		return
	}
	for _, c := range columns {
		if p.out.Columns == nil {
			p.out.Columns = Set{}
		}
		p.out.Columns[on.WithColumn(c.column)] |= c.privilege
	}
}

type columnPrivilege struct {
	column    string
	privilege Privilege
}

// columns parses the list that follows a privilege's name and the opening parenthesis.
func (p *parser) columns(name string) (list []columnPrivilege) {
	privilege := Named(strings.ToUpper(strings.TrimSpace(name))) & ColumnLevel
	if privilege == 0 {
		p.fail("SELECT, INSERT, UPDATE or REFERENCES before a list of columns")
	}
	for more := true; more; more = p.accept(",") {
		list = append(list, columnPrivilege{p.identifier(), privilege})
	}
	p.expect(")")
	return list
}

func (p *parser) object() {
	kind := p.peek().Word
	if len(p.tokens) < 2 || p.tokens[1].Word == "." || !p.accept(Function, Procedure) {
		p.accept("TABLE")
		p.table()
		return
	}
	p.table()
	if o := p.out.Object; o.Table == "" {
		p.stop(errcode.New(errcode.SyntaxError, "expected the name of a routine after "+kind))
	} else {
		p.out.Object = OnRoutine(kind, o.Database, o.Table)
	}
}

// table parses the name of an object, which may have asterisks.
func (p *parser) table() {
	if p.accept("* . *") {
		return
	}
	o := &p.out.Object
	o.Database = p.database
	if !p.accept("*") {
		o.Table = p.identifier()
		if p.accept(".") {
			database := o.Table
			*o = OnDatabase(database)
			if !p.accept("*") {
				*o = Object{Database: strings.ReplaceAll(database, `\_`, "_"), Table: p.identifier()}
			}
		}
	}
	if o.Database == "" {
		p.stop(errcode.New(errcode.NoDatabase))
	}
}
