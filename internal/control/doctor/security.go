package doctor

import "time"

// Security describes how a process is secured. Its fields are those of transport.Report.
type Security struct {
	Mode                                       string
	NotBefore, NotAfter                        time.Time
	ReloadError, ServerError, ReplicationError string
}

// A certificate gets a warning and then a failure this long before it expires. A short-lived one
// fails only in the last twentieth of its lifetime.
const expiryWarning, expiryFailure = 30 * 24 * time.Hour, 7 * 24 * time.Hour

// CheckSecurity checks that a process requires TLS and that its certificates are usable.
func (f *Findings) CheckSecurity(scope string, s Security, now time.Time) {
	switch s.Mode {
	case "off":
		f.Add(Warning, "role_unsecured", scope, "the process does not use TLS",
			"give it a certificate with --certs-dir; see docs/guides/tls.md")
	case "permissive":
		f.Add(Warning, "role_unsecured", scope, "the process still accepts plaintext connections",
			"once all processes and servers have certificates, restart it without --tls-mode permissive")
	}
	const renew = "run pelorus security certs rotate, or renew the certificate at your CA; no restart is needed"
	left, lifetime, at := s.NotAfter.Sub(now), s.NotAfter.Sub(s.NotBefore), s.NotAfter.UTC().Format(time.RFC3339)
	switch {
	case s.NotAfter.IsZero():
	case left <= 0:
		f.Add(Failure, "certificate_expired", scope, "its certificate or CA expired at "+at, renew)
	case left < min(expiryFailure, lifetime/20):
		f.Add(Failure, "certificate_expiring", scope, "its certificate or CA expires at "+at, renew)
	case left < expiryWarning:
		f.Add(Warning, "certificate_expiring", scope, "its certificate or CA expires at "+at, renew)
	}
	if s.ReloadError != "" {
		f.Add(Warning, "certificate_not_reloaded", scope, "the process keeps its previous certificate: "+s.ReloadError,
			"correct the files in --certs-dir; the process cannot restart with them")
	}
	if s.ServerError != "" {
		f.Add(Warning, "server_without_tls", scope, s.ServerError,
			"restart a MariaDB server that was started without TLS; for an adopted server, pass its CA with "+
				"--server-ca")
	}
	if s.ReplicationError != "" {
		f.Add(Warning, "replication_unverified", scope, s.ReplicationError,
			"give the source a valid certificate; the agent then reconfigures replication")
	}
}

// The doctor mentions a token from tokenNotice before its expiry until tokenNotice after it.
const tokenNotice = 14 * 24 * time.Hour

// CheckToken warns of the expiry of an API token. expires is zero if the token has none, and
// created if that time is unknown.
func (f *Findings) CheckToken(name string, created, expires, now time.Time) {
	// A token for one shift or one task is meant to run out.
	isShortLived := !created.IsZero() && expires.Sub(created) <= tokenNotice
	left := expires.Sub(now)
	if expires.IsZero() || isShortLived || left.Abs() > tokenNotice {
		return
	}
	const replace = "give its users a new token from pelorus security token create, and revoke this one"
	at := expires.UTC().Format(time.RFC3339)
	if left <= 0 {
		f.Add(Warning, "token_expired", "token "+name, "the API token expired at "+at, replace)
	} else {
		f.Add(Warning, "token_expiring", "token "+name, "the API token expires at "+at, replace)
	}
}

// AddRejection reports a process that this control node cannot authenticate with.
func (f *Findings) AddRejection(scope string, err error) {
	f.Add(Failure, "authentication_failed", scope, err.Error(),
		"check the certificates, ca.pem and clocks of both hosts; until then its state is unknown")
}
