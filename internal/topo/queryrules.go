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

const maxQueryRules = 500

// QueryRules returns the query rules, sorted by name, and their revision, which is 0 if no rule was
// ever set.
func (t *Topo) QueryRules(ctx context.Context) ([]*topov1.QueryRule, int64, error) {
	rec := new(topov1.QueryRules)
	rev, err := t.read(ctx, "query rules", queryRulesKey, rec)
	if errors.Is(err, ErrNotFound) {
		return nil, 0, nil
	}
	rules := slices.Concat(rec.GetRules(), rec.GetQualifiedRules())
	slices.SortFunc(rules, func(a, b *topov1.QueryRule) int { return strings.Compare(a.GetName(), b.GetName()) })
	return rules, rev, err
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
		rules, rev, err := t.QueryRules(ctx)
		if err != nil {
			return err
		}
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
		err = t.writeQueryRules(ctx, rules, rev)
		if !errors.Is(err, ErrConflict) && !errors.Is(err, ErrExists) {
			return err
		}
	}
}

// DeleteExpiredQueryRules deletes the rules that expired before the given time. It returns
// ErrConflict if a rule changes meanwhile.
func (t *Topo) DeleteExpiredQueryRules(ctx context.Context, before time.Time) error {
	rules, rev, err := t.QueryRules(ctx)
	isExpired := func(r *topov1.QueryRule) bool { return r.ExpiresAt != nil && r.ExpiresAt.AsTime().Before(before) }
	if err != nil || !slices.ContainsFunc(rules, isExpired) {
		return err
	}
	return t.writeQueryRules(ctx, slices.DeleteFunc(rules, isExpired), rev)
}

func (t *Topo) writeQueryRules(ctx context.Context, rules []*topov1.QueryRule, rev int64) error {
	rec := new(topov1.QueryRules)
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
