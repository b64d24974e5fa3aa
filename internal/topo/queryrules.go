package topo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

const maxQueryRules, maxAuditedTables = 500, 1000

// QueryRules returns the query rules, sorted by name, and their revision, which is 0 if no rule was
// ever set.
func (t *Topo) QueryRules(ctx context.Context) ([]*topov1.QueryRule, int64, error) {
	rec, rev, err := t.readQueryRules(ctx)
	return rulesOf(rec), rev, err
}

// readQueryRules returns an empty record with the revision 0 if there is none.
func (t *Topo) readQueryRules(ctx context.Context) (*topov1.QueryRules, int64, error) {
	rec := new(topov1.QueryRules)
	rev, err := t.read(ctx, "query rules", queryRulesKey, rec)
	if errors.Is(err, ErrNotFound) {
		return rec, 0, nil
	}
	return rec, rev, err
}

func rulesOf(rec *topov1.QueryRules) []*topov1.QueryRule {
	rules := slices.Concat(rec.GetRules(), rec.GetQualifiedRules())
	slices.SortFunc(rules, func(a, b *topov1.QueryRule) int { return strings.Compare(a.GetName(), b.GetName()) })
	return rules
}

// SetQueryRule creates a rule or replaces the one with the same name. The caller must validate it.
func (t *Topo) SetQueryRule(ctx context.Context, rule *topov1.QueryRule) error {
	return t.replaceQueryRule(ctx, rule.GetName(), rule)
}

// DeleteQueryRule deletes a rule. It returns ErrNotFound if there is none with that name.
func (t *Topo) DeleteQueryRule(ctx context.Context, name string) error {
	return t.replaceQueryRule(ctx, name, nil)
}

func (t *Topo) replaceQueryRule(ctx context.Context, name string, rule *topov1.QueryRule) error {
	for {
		rec, rev, err := t.readQueryRules(ctx)
		if err != nil {
			return err
		}
		rules := rulesOf(rec)
		at, found := slices.BinarySearchFunc(rules, name, func(r *topov1.QueryRule, name string) int {
			return strings.Compare(r.GetName(), name)
		})
		switch {
		case rule == nil && !found:
			return fmt.Errorf("query rule %.64q: %w", name, ErrNotFound)
		case rule == nil:
			rules = slices.Delete(rules, at, at+1)
		case found:
			rules[at] = rule
		case len(rules) >= maxQueryRules:
			return fmt.Errorf("a cluster is limited to %d query rules: %w", maxQueryRules, ErrInvalid)
		default:
			rules = slices.Insert(rules, at, rule)
		}
		err = t.writeQueryRules(ctx, rec, rules, rev)
		if !errors.Is(err, ErrConflict) && !errors.Is(err, ErrExists) {
			return err
		}
	}
}

// DeleteExpiredQueryRules deletes the rules that expired before the given time. It returns
// ErrConflict if a rule changes meanwhile.
func (t *Topo) DeleteExpiredQueryRules(ctx context.Context, before time.Time) error {
	rec, rev, err := t.readQueryRules(ctx)
	rules := rulesOf(rec)
	isExpired := func(r *topov1.QueryRule) bool { return r.ExpiresAt != nil && r.ExpiresAt.AsTime().Before(before) }
	if err != nil || !slices.ContainsFunc(rules, isExpired) {
		return err
	}
	return t.writeQueryRules(ctx, rec, slices.DeleteFunc(rules, isExpired), rev)
}

// writeQueryRules stores rec with other rules. It keeps the audited tables, which only an
// administrator may change.
func (t *Topo) writeQueryRules(
	ctx context.Context, rec *topov1.QueryRules, rules []*topov1.QueryRule, rev int64,
) error {
	rec.Rules, rec.QualifiedRules = nil, nil
	for _, r := range rules {
		if r.GetWarnOnly() || r.ExpiresAt != nil {
			rec.QualifiedRules = append(rec.QualifiedRules, r)
		} else {
			rec.Rules = append(rec.Rules, r)
		}
	}
	_, err := t.write(ctx, "query rules", queryRulesKey, rec, rev)
	return err
}

// AuditedTables returns the audited tables, sorted by table. They share the record of the query
// rules, which every gateway watches.
func (t *Topo) AuditedTables(ctx context.Context) ([]*topov1.AuditedTable, error) {
	rec, _, err := t.readQueryRules(ctx)
	return rec.GetAuditedTables(), err
}

// SetAuditedTable replaces the setting of a table, or removes it if it audits neither reads nor
// writes. The caller must validate it.
func (t *Topo) SetAuditedTable(ctx context.Context, setting *topov1.AuditedTable) error {
	for {
		rec, rev, err := t.readQueryRules(ctx)
		if err != nil {
			return err
		}
		tables := slices.DeleteFunc(rec.AuditedTables, func(old *topov1.AuditedTable) bool {
			return strings.EqualFold(old.GetTable(), setting.GetTable())
		})
		if setting.GetReads() || setting.GetWrites() {
			tables = append(tables, setting)
		}
		if len(tables) > maxAuditedTables {
			return fmt.Errorf("a cluster is limited to %d audited tables; choose whole databases instead: %w",
				maxAuditedTables, ErrInvalid)
		}
		slices.SortFunc(tables, func(a, b *topov1.AuditedTable) int {
			return strings.Compare(a.GetTable(), b.GetTable())
		})
		rec.AuditedTables = tables
		_, err = t.write(ctx, "audited tables", queryRulesKey, rec, rev)
		if !errors.Is(err, ErrConflict) && !errors.Is(err, ErrExists) {
			return err
		}
	}
}
