package insight

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// FormatDigest returns a digest ID as 16 hexadecimal digits.
func FormatDigest(id uint64) string { return fmt.Sprintf("%016x", id) }

// ParseDigest is the inverse of FormatDigest.
func ParseDigest(text string) (uint64, error) {
	id, err := strconv.ParseUint(text, 16, 64)
	if err != nil || FormatDigest(id) != text {
		return 0, errcode.New(errcode.BadQueryRequest,
			fmt.Sprintf("digest %.40q is not 16 lower-case hexadecimal digits", text))
	}
	return id, nil
}

var ruleName = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,64}$`)

// CheckRule returns an error if a rule is not valid. See topov1.QueryRule for the constraints.
func CheckRule(r *topov1.QueryRule) error {
	const maxText, maxConcurrency = 200, 100_000
	mayReject := r.GetMaxConcurrency() > 0 || r.GetNoScatter() || r.GetMaxTransactionAge() != nil
	changesExecution := r.GetTimeout() != nil || r.GetUseReplicas() || r.GetBatch()
	limits := mayReject || changesExecution
	age := r.GetMaxTransactionAge().AsDuration()
	problem := ""
	switch timeout := r.GetTimeout().AsDuration(); {
	case !ruleName.MatchString(r.GetName()):
		problem = "a rule's name must have 1 to 64 letters, digits, dots, hyphens and underscores"
	case r.GetDigest() == "" && r.GetUser() == "":
		problem = "a rule needs a digest or a user"
	case !r.GetBlock() && !limits:
		problem = "a rule needs an action: block, a concurrency limit, a timeout, replicas, batch, " +
			"no scatter or a transaction age"
	case r.GetBlock() && limits:
		problem = "a rule that blocks cannot have another action"
	case r.Timeout != nil && (timeout < 100*time.Millisecond || timeout > 24*time.Hour):
		problem = "a rule's timeout must be between 100ms and 24h"
	case r.MaxTransactionAge != nil && (age < time.Second || age > 24*time.Hour):
		problem = "a rule's maximum transaction age must be between 1s and 24h"
	case r.GetScatterOverride() && !r.GetNoScatter():
		problem = "only a rule that forbids scatters can let a comment override that"
	case r.GetWarnOnly() && changesExecution:
		problem = "a rule that only warns cannot set a timeout, use replicas or mark batch work"
	case r.ExpiresAt != nil && !r.ExpiresAt.IsValid():
		problem = "a rule's expiry is not a valid time"
	case r.GetMaxConcurrency() > maxConcurrency:
		problem = "a rule's concurrency limit must not exceed 100,000"
	case max(len(r.GetComment()), len(r.GetUser()), len(r.GetKeyspace()), len(r.GetUpdatedBy())) > maxText:
		problem = "a rule's comment, user, keyspace and author must not exceed 200 bytes each"
	case r.GetDigest() != "":
		_, err := ParseDigest(r.GetDigest())
		return err
	default:
		return nil
	}
	return errcode.New(errcode.BadQueryRequest, problem)
}

// Matches reports whether each condition is either empty or equal to its value.
func Matches(conditions Conditions, digest, user, keyspace string) bool {
	is := func(condition, value string) bool { return condition == "" || condition == value }
	return is(conditions.GetDigest(), digest) && is(conditions.GetUser(), user) &&
		is(conditions.GetKeyspace(), keyspace)
}

// Conditions is a query rule or the filter of a request.
type Conditions interface {
	GetDigest() string
	GetUser() string
	GetKeyspace() string
}

// IsExpired reports whether a rule no longer applies at the given time.
func IsExpired(r *topov1.QueryRule, at time.Time) bool {
	return r.GetExpiresAt() != nil && !at.Before(r.GetExpiresAt().AsTime())
}

// RuleActions describes what a rule does at the given time, such as "block, only warn".
func RuleActions(r *topov1.QueryRule, now time.Time) string {
	var parts []string
	add := func(applies bool, text string) {
		if applies {
			parts = append(parts, text)
		}
	}
	add(r.GetBlock(), "block")
	add(r.GetMaxConcurrency() > 0, fmt.Sprint(r.GetMaxConcurrency(), " at once"))
	add(r.Timeout != nil, "time out after "+r.GetTimeout().AsDuration().String())
	add(r.GetUseReplicas(), "use replicas")
	add(r.GetBatch(), "batch")
	add(r.GetNoScatter() && !r.GetScatterOverride(), "no scatter")
	add(r.GetScatterOverride(), "no scatter without ALLOW_SCATTER")
	add(r.MaxTransactionAge != nil, "roll back after "+r.GetMaxTransactionAge().AsDuration().String())
	add(r.GetWarnOnly(), "only warn")
	if IsExpired(r, now) {
		parts = append(parts, "expired")
	} else if r.ExpiresAt != nil {
		parts = append(parts, "expires in "+r.ExpiresAt.AsTime().Sub(now).Round(time.Second).String())
	}
	return strings.Join(parts, ", ")
}
