package gtid

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// ErrDiverged indicates that two MariaDB positions have different transactions with the same
// sequence number.
var ErrDiverged = errors.New("histories have diverged")

// Triple is one MariaDB GTID: domain, server, sequence number.
type Triple struct {
	Domain uint32
	Server uint32
	Seq    uint64
}

// String returns DOMAIN-SERVER-SEQ.
func (t Triple) String() string { return string(t.append(nil)) }

func (t Triple) append(dst []byte) []byte {
	dst = strconv.AppendUint(dst, uint64(t.Domain), 10)
	dst = strconv.AppendUint(append(dst, '-'), uint64(t.Server), 10)
	return strconv.AppendUint(append(dst, '-'), t.Seq, 10)
}

// Domains is a MariaDB position: the last GTID of each replication domain, sorted by domain. Nil is
// the empty position.
type Domains []Triple

// Run is the range of sequence numbers, First to Last, by which one position is ahead of another in
// a domain. Only the server ID of the last transaction is known.
type Run struct {
	Domain uint32
	Server uint32 // of the last transaction
	First  uint64
	Last   uint64
}

func (r Run) append(dst []byte) []byte {
	dst = Triple{r.Domain, r.Server, r.First}.append(dst)
	if r.Last != r.First {
		dst = strconv.AppendUint(append(dst, ".."...), r.Last, 10)
	}
	return dst
}

// String returns DOMAIN-SERVER-FIRST..LAST.
func (r Run) String() string { return string(r.append(nil)) }

// ParseTriple parses one MariaDB GTID.
func ParseTriple(text string) (Triple, error) {
	// A missing hyphen leaves a part empty, which is not a number.
	d, rest, _ := strings.Cut(text, "-")
	s, n, _ := strings.Cut(rest, "-")
	domain, err1 := strconv.ParseUint(d, 10, 32)
	server, err2 := strconv.ParseUint(s, 10, 32)
	seq, err3 := strconv.ParseUint(n, 10, 64)
	if err1 != nil || err2 != nil || err3 != nil {
		return Triple{}, fmt.Errorf("parse gtid %q: %w", prose.Clip(text, 80), ErrSyntax)
	}
	return Triple{uint32(domain), uint32(server), seq}, nil
}

// ParseDomains parses a MariaDB position: comma-separated GTIDs in any order, with optional white
// space. Like the server, it rejects duplicate domains.
func ParseDomains(text string) (Domains, error) {
	if len(text) > MaxText {
		return nil, fmt.Errorf("parse gtid position: %d bytes, the limit is %d: %w", len(text), MaxText, ErrSyntax)
	}
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	out := make(Domains, 0, strings.Count(text, ",")+1)
	for part := range strings.SplitSeq(text, ",") {
		t, err := ParseTriple(strings.TrimSpace(part))
		if err != nil {
			return nil, err
		}
		out = append(out, t)
	}
	slices.SortFunc(out, func(a, b Triple) int { return cmp.Compare(a.Domain, b.Domain) })
	for i := 1; i < len(out); i++ {
		if out[i].Domain == out[i-1].Domain {
			return nil, fmt.Errorf("parse gtid position: %v and %v have the same domain: %w",
				out[i-1], out[i], ErrSyntax)
		}
	}
	return out, nil
}

// ParseTriples parses an unordered list of MariaDB GTIDs in which domains may repeat, such as
// gtid_binlog_state.
func ParseTriples(text string) ([]Triple, error) {
	if len(text) > MaxText {
		return nil, fmt.Errorf("parse gtid list: %d bytes, the limit is %d: %w", len(text), MaxText, ErrSyntax)
	}
	var out []Triple
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		t, err := ParseTriple(part)
		if err != nil {
			return nil, err
		}
		out = append(out, t)
	}
	return out, nil
}

// StateContains reports whether a server with the given gtid_binlog_state has all the transactions.
// A sequence number alone proves nothing. After a failover that lost commits, the new primary gives
// their numbers to other transactions, under its own server ID.
func StateContains(state, transactions []Triple) bool {
	for _, t := range transactions {
		covers := func(s Triple) bool { return s.Domain == t.Domain && s.Server == t.Server && s.Seq >= t.Seq }
		if !slices.ContainsFunc(state, covers) {
			return false
		}
	}
	return true
}

// String returns the position in the server's format: comma-separated GTIDs in domain order.
func (d Domains) String() string {
	var b []byte
	for i, t := range d {
		if i > 0 {
			b = append(b, ',')
		}
		b = t.append(b)
	}
	return string(b)
}

// Last returns the last transaction of a domain; ok is false if there is none.
func (d Domains) Last(domain uint32) (t Triple, ok bool) {
	i, ok := slices.BinarySearchFunc(d, domain, func(t Triple, domain uint32) int {
		return cmp.Compare(t.Domain, domain)
	})
	if !ok {
		return Triple{}, false
	}
	return d[i], true
}

// Add returns a copy of d in which t unconditionally replaces the last GTID of its domain.
func (d Domains) Add(t Triple) Domains {
	i, ok := slices.BinarySearchFunc(d, t.Domain, func(x Triple, domain uint32) int {
		return cmp.Compare(x.Domain, domain)
	})
	out := slices.Clone(d)
	if ok {
		out[i] = t
		return out
	}
	return slices.Insert(out, i, t)
}

// Compare compares d with e domain by domain, as the package-level Compare describes. It never
// returns Unknown.
func (d Domains) Compare(e Domains) Order {
	behind, ahead, diverged := false, false, false
	d.pair(e, func(a, b *Triple) {
		switch {
		case a == nil || b != nil && a.Seq < b.Seq:
			behind = true
		case b == nil || a.Seq > b.Seq:
			ahead = true
		case a.Server != b.Server:
			diverged = true
		}
	})
	switch {
	case diverged || behind && ahead:
		// Ahead in one domain and behind in another, each side has transactions that the other
		// lacks.
		return Diverged
	case behind:
		return Behind
	case ahead:
		return Ahead
	}
	return Equal
}

// Contains reports whether d includes all transactions up to e. For each domain the result is:
//   - True if both GTIDs are from the same server and e is not ahead. A server reuses a sequence
//     number only after it has been rewound.
//   - False if d is behind, or has the same sequence number from a different server.
//   - Unknown if d is ahead and its last GTID is from a different server.
func (d Domains) Contains(e Domains) fact.Truth {
	out := fact.True
	d.pair(e, func(a, b *Triple) {
		switch {
		case b == nil:
		case a == nil || a.Seq < b.Seq:
			out = fact.False
		case a.Seq == b.Seq && a.Server != b.Server:
			out = fact.False // two servers wrote different transactions at this point
		case a.Server != b.Server:
			// A position names only the last transaction. d may have continued after b, or have
			// branched off before it.
			out = fact.And(out, fact.Unknown)
		}
	})
	return out
}

// Union returns the later GTID in each domain, or ErrDiverged.
func (d Domains) Union(e Domains) (Domains, error) {
	var out Domains
	var bad *Triple
	d.pair(e, func(a, b *Triple) {
		switch {
		case a == nil:
			out = append(out, *b)
		case b == nil || a.Seq > b.Seq:
			out = append(out, *a)
		case a.Seq == b.Seq && a.Server != b.Server:
			bad = a
		default:
			out = append(out, *b)
		}
	})
	if bad != nil {
		return nil, fmt.Errorf("union of %v and %v in domain %d: %w", d, e, bad.Domain, ErrDiverged)
	}
	return out, nil
}

// Subtract returns the transactions of d that e lacks, by domain. A GTID with the same sequence
// number but a different server counts as missing.
func (d Domains) Subtract(e Domains) []Run {
	var out []Run
	d.pair(e, func(a, b *Triple) {
		switch {
		case a == nil:
		case b == nil:
			// The whole domain is missing. min keeps First <= Last for sequence number 0.
			out = append(out, Run{a.Domain, a.Server, min(1, a.Seq), a.Seq})
		case a.Seq > b.Seq:
			out = append(out, Run{a.Domain, a.Server, b.Seq + 1, a.Seq})
		case a.Seq == b.Seq && a.Server != b.Server:
			out = append(out, Run{a.Domain, a.Server, a.Seq, a.Seq})
		}
	})
	return out
}

// pair calls f for each domain of either position, in order. An argument is nil if its position
// lacks the domain.
func (d Domains) pair(e Domains, f func(a, b *Triple)) {
	i, j := 0, 0
	for i < len(d) || j < len(e) {
		switch {
		case j == len(e) || i < len(d) && d[i].Domain < e[j].Domain:
			f(&d[i], nil)
			i++
		case i == len(d) || d[i].Domain > e[j].Domain:
			f(nil, &e[j])
			j++
		default:
			f(&d[i], &e[j])
			i++
			j++
		}
	}
}
