package credentials

import "crypto/rand"

// Step is one step of a password rotation. Processes whose files are one step apart work together.
type Step string

// The steps, in order.
const (
	Add    Step = "add"    // servers also accept new passwords
	Switch Step = "switch" // clients use the new passwords
	Retire Step = "retire" // servers stop accepting the old passwords
)

// NextStep returns the step that Rotate would take.
func (c Credentials) NextStep() Step {
	step := Add
	for _, l := range c.logins() {
		if l.Next != "" {
			return Switch
		}
		if l.Previous != "" {
			step = Retire
		}
	}
	return step
}

// Rotate returns the credentials after the next step.
func (c Credentials) Rotate() Credentials {
	step := c.NextStep()
	for _, l := range c.logins() {
		switch {
		case step == Add:
			l.Next = rand.Text() + "-aA1" // the suffix satisfies password policies
		case step == Retire:
			l.Previous = ""
		case l.Next != "":
			l.Password, l.Next, l.Previous = l.Next, "", l.Password
		}
	}
	return c
}
