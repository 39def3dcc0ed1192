package ticketing

// This file has everything that relies on behaviour which Go does not document. Each function says what happens if
// that behaviour changes. None of them decides whether a lock is released.

import "runtime"

// unwinder returns the name of the function that runs the deferred function which calls it. Tests replace it.
var unwinder = func() string {
	pc, _, _, _ := runtime.Caller(2)
	return runtime.FuncForPC(pc).Name()
}

// exitReason tells a panic from [runtime.Goexit] by the name from unwinder. Recovering would too, but would change
// the panic. If the runtime's frames change, the reason names both, and the job logs it.
func exitReason(unwinder string) string {
	switch unwinder {
	case "runtime.gopanic":
		return panicked
	case "runtime.Goexit":
		return unwinder
	}
	return "panic or runtime.Goexit"
}
