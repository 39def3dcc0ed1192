// Prints the local zone's hours ahead of UTC in January and July, or the code of its error.
import { localZone } from "../dist/zone.js";

try {
  console.log([0, 6].map((month) => localZone()(Date.UTC(2026, month, 15)) / 3600).join());
} catch (error) {
  console.log(error.code);
}
