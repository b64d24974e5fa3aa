package grant

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// roleStatement parses the statements that have the word ROLE at their start.
func (p *parser) roleStatement() {
	st := &p.out
	switch st.OrReplace = p.accept("CREATE OR REPLACE ROLE"); {
	case st.OrReplace, p.accept("CREATE ROLE"):
		st.Verb = VerbCreateRole
		st.Lenient = !st.OrReplace && p.accept("IF NOT EXISTS")
		p.targets(p.checkRoleName)
		if p.accept("WITH ADMIN") {
			st.Admin = p.account()
		} else if p.mariaDB { // it gives a new role to its creator
			st.Admin = p.self
		}
	case p.accept("DROP ROLE"):
		st.Verb = VerbDropRole
		st.Lenient = p.accept("IF EXISTS")
		p.targets(nil)
	case p.accept("SET DEFAULT ROLE"):
		st.Verb = VerbDefaultRole
		p.roleChoice()
		if p.accept("TO") {
			p.targets(nil)
		} else {
			p.optionalFor()
		}
	case p.accept("SET ROLE"):
		st.Verb = VerbSetRole
		st.Targets = []Target{{Name: p.self}}
		if st.DefaultRoles = p.accept("DEFAULT"); !st.DefaultRoles {
			p.roleChoice()
		}
		if st.AllRoles && p.accept("EXCEPT") {
			p.roles()
		}
	default:
		p.fail("an account statement")
	}
}

// checkRoleName refuses the names that have a meaning of their own in MariaDB.
func (p *parser) checkRoleName(t *Target) {
	if name := Fold(t.Name.User); p.mariaDB && (name == "public" || name == "none") {
		p.unsupported("a role named " + t.Name.User)
	}
}

// roles parses a list of roles.
func (p *parser) roles() {
	for more := true; more; more = p.accept(",") {
		p.out.Roles = append(p.out.Roles, p.account())
	}
}

// roleChoice parses NONE, ALL or a list of roles.
func (p *parser) roleChoice() {
	if p.out.AllRoles = p.accept("ALL"); !p.out.AllRoles && !p.accept("NONE") {
		p.roles()
	}
}

// namesRoles reports whether the rest of a GRANT or a REVOKE has the preposition before any ON.
func (p *parser) namesRoles(preposition string) bool {
	at := slices.IndexFunc(p.tokens, func(t parse.Lexeme) bool { return t.Word == "ON" || t.Word == preposition })
	return at >= 0 && p.tokens[at].Word == preposition
}

func (p *parser) grantRoles() {
	p.out.Verb = VerbGrantRole
	p.roles()
	p.expect("TO")
	p.targets(nil)
	p.out.AdminOption = p.accept("WITH ADMIN OPTION")
}

func (p *parser) revokeRoles() {
	p.out.Verb = VerbRevokeRole
	p.out.AdminOption = p.accept("ADMIN OPTION FOR")
	p.roles()
	p.expect("FROM")
	p.targets(nil)
}
