package repl

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Security decides how replication from the server at HOST:PORT is secured.
type Security interface {
	// SourceTLS returns the values for the fields TLS and CAFile of flavor.Source.
	SourceTLS(ctx context.Context, addr string) (encrypt bool, caFile string, err error)
	// VerifySource returns nil if the source has a valid certificate.
	VerifySource(ctx context.Context, addr string) error
}

// WithSecurity makes replication use TLS. It returns r.
func (r *Repl) WithSecurity(s Security) *Repl {
	r.security = s
	return r
}

// secure adds the TLS settings to target. It reports whether a replica that already uses this
// source must be reconfigured. A working receiver is never moved to settings that would fail.
func (r *Repl) secure(
	ctx context.Context, target *flavor.Source, rs flavor.ReplicaStatus, src Source,
) (outdated bool, err error) {
	if r.security == nil {
		return false, nil
	}
	addr := net.JoinHostPort(target.Host, strconv.Itoa(target.Port))
	if target.TLS, target.CAFile, err = r.security.SourceTLS(ctx, addr); err != nil {
		return false, err
	}
	upToDate := !target.TLS || rs.TLS && rs.VerifiedCA == target.CAFile
	// A change of source applies the settings anyway, and a reparent must not be disturbed.
	inReparent := src.KeepReceiverStopped || src.Temporary
	if upToDate || !hasSource(rs, src) || inReparent {
		return false, nil
	}
	working := threadsRun(rs)
	denied := flavor.ReceiverFailure(num(rs.LastIOErrno), text(rs.LastIOError)) == flavor.Denied
	// A receiver that fails for another reason would not be helped by new settings.
	if !working && !denied || time.Since(r.securedAt) < threadRetryInterval {
		return false, nil
	}
	r.securedAt = time.Now()
	return target.CAFile == "" || r.security.VerifySource(ctx, addr) == nil, nil
}

// UnverifiedSource returns the address of the source if the server is known not to verify it
// although it should. It may overlap other operations.
func (r *Repl) UnverifiedSource(ctx context.Context) string {
	rs, configured, err := r.status(ctx)
	unverified := err == nil && configured && rs.VerifiedCA == ""
	if !unverified || r.security == nil {
		return ""
	}
	addr := net.JoinHostPort(text(rs.SourceHost), fmt.Sprint(num(rs.SourcePort)))
	if _, caFile, err := r.security.SourceTLS(ctx, addr); err == nil && caFile == "" {
		return ""
	}
	return addr
}
