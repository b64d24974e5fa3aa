package placement

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file decides which triggers gateways take over. See docs/design/stored-code.md.

// CheckNotInert refuses a client's CREATE TRIGGER that has the wrapper of an inert one. Only Plan
// knows whether gateways would fire it. x is the tree of sql.
func CheckNotInert(sql []byte, x *parse.DDLStmt, mode parse.Mode) error {
	if !ddl.CreatesTrigger(x) || !ddl.HasInertLabel(sql, mode) {
		return nil
	}
	return errcode.New(errcode.PlacementRefused, "create trigger "+x.Name.Name.Name,
		"the label pelorus_gateway is reserved for the servers' copy of a trigger that gateways fire",
		"send only the statement inside that WHILE loop, or take the dump through a gateway")
}

// PlanInert returns the tables whose triggers must become inert along with those of some tables,
// because they write those. It includes the given ones, unless their triggers are inert already.
func PlanInert(s constraint.Schema, database string, tables []string) ([]string, error) {
	p, err := plannerFor(s, database)
	if err != nil {
		return nil, err
	}
	c := p.change
	c.After = s.WithInertTriggers(database, tables...)
	p.handTriggersOver(database)
	p.addFaults()
	if len(c.Obstacles) > 0 {
		return nil, c.Check(nil)
	}
	return c.Inert, nil
}

// handTriggersOver makes those triggers of a database inert in Change.After that would otherwise
// have a new fault. It lists the tables of the existing ones in Change.Inert.
func (p *planner) handTriggersOver(database string) {
	c := p.change
	c.After, c.inertCause = p.before.WithRemedies(c.After, database)
	after := c.After.Catalog.Database(database)
	if !after.HasGatewayTriggers() {
		return
	}
	// The statement may rename a table, but not its triggers.
	isInert := map[string]bool{}
	for _, def := range after.Tables() {
		for _, trigger := range def.GatewayTriggers {
			isInert[strings.ToLower(trigger.Name)] = true
		}
	}
	if x := p.Tree; ddl.CreatesTrigger(x) {
		own := strings.ToLower(x.Name.Name.Name)
		if isInert[own] {
			ddl.MakeInert(&p.text.edits, x)
		}
		delete(isInert, own) // OR REPLACE drops the existing one
	}
	becomesInert := func(t catalog.Trigger) bool { return isInert[strings.ToLower(t.Name)] }
	for _, def := range p.before.Catalog.Database(database).Tables() {
		if slices.ContainsFunc(def.Triggers, becomesInert) {
			c.Inert = append(c.Inert, def.Name)
		}
	}
}
